//! The client against small registries on loopback that behave as real ones have been seen to.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::TryStreamExt as _;
use http::request::Parts;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;
use tokio::net::TcpListener;
use tokio_util::either::Either;

use super::*;

/// Both the manifest and the blob.
const CONTENT: &str = "{}";

fn digest() -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(CONTENT)))
}

fn response(code: u16, header: Option<(&str, &str)>, body: &str) -> Response<String> {
    let builder = header
        .into_iter()
        .fold(Response::builder(), |builder, (name, value)| {
            builder.header(name, value)
        });
    builder
        .status(code)
        .body(body.to_owned())
        .expect("a response")
}

fn content() -> Response<String> {
    response(200, Some(("docker-content-digest", &digest())), CONTENT)
}

fn header<'a>(request: &'a Parts, name: &str) -> &'a str {
    request
        .headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

/// Returns its address. `respond` gets a request's head and body.
async fn serve(
    tls: Option<ServerConfig>,
    respond: impl Fn(&Parts, &str) -> Response<String> + Send + Sync + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let (respond, tls) = (
        Arc::new(respond),
        tls.map(|config| tokio_rustls::TlsAcceptor::from(Arc::new(config))),
    );
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let stream = match &tls {
                None => Either::Left(stream),
                Some(tls) => match tls.accept(stream).await {
                    Ok(stream) => Either::Right(stream),
                    Err(_) => continue,
                },
            };
            let respond = respond.clone();
            let service = hyper::service::service_fn(move |request: Request<Incoming>| {
                let respond = respond.clone();
                async move {
                    let (head, body) = request.into_parts();
                    let body = body.collect().await.expect("a body").to_bytes();
                    Ok::<_, !>(respond(&head, &String::from_utf8_lossy(&body)))
                }
            });
            tokio::spawn(
                hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service),
            );
        }
    });
    address
}

/// Makes a `certs.d` with these files for the registry.
fn configured(root: &Path, registry: &str, files: &[(&str, &str)]) -> Registries {
    let directory = root.join(registry);
    let _ = std::fs::remove_dir_all(&directory);
    std::fs::create_dir(&directory).expect("made");
    files
        .iter()
        .for_each(|(name, text)| std::fs::write(directory.join(name), text).expect("written"));
    Registries {
        config_dirs: vec![root.to_owned()],
        ..Registries::default()
    }
}

/// The credentials by which the tag was resolved, or the error with its notes.
async fn pull(
    registry: &str,
    credentials: &[RegistryAuth],
    registries: &Registries,
) -> Result<RegistryAuth, String> {
    let text = |failure: Failure| format!("{} {:?}", failure.error, failure.notes);
    let remote = Remote::new(registry, "team/app", credentials, registries).await;
    let (digest, used) = remote.resolve("1").await.map_err(text)?;
    assert_eq!(
        remote.manifest(&digest).await.map_err(text)?,
        CONTENT.as_bytes()
    );
    let blob = remote
        .blob(&Descriptor {
            digest,
            size: 2,
            ..Descriptor::default()
        })
        .await
        .map_err(text)?;
    assert_eq!(
        blob.try_collect::<Vec<_>>()
            .await
            .map_err(|error| error.to_string())?
            .concat(),
        CONTENT.as_bytes()
    );
    Ok(used)
}

fn basic(username: &str, password: &str) -> RegistryAuth {
    RegistryAuth::Basic {
        username: username.to_owned(),
        password: password.to_owned(),
    }
}

#[tokio::test]
async fn a_challenge_is_met_wherever_it_comes_and_a_token_is_renewed() {
    // Each token is good for one request.
    let (issued, used) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let registry = serve(None, move |request, body| match request.uri.path() {
        "/v2/" => response(200, None, ""),
        "/token" => {
            let by_get = header(request, "authorization") == "Basic Z2V0OnB3"
                && request.uri.query() == Some("service=s&scope=repository%3Ateam%2Fapp%3Apull");
            if !by_get
                && !body.contains("username=post&password=pw")
                && !body.contains("refresh_token=fresh")
            {
                return response(401, None, r#"{"errors":[{"message":"who are you"}]}"#);
            }
            response(
                200,
                None,
                &format!(
                    r#"{{"token":null,"access_token":"{}"}}"#,
                    issued.fetch_add(1, Ordering::SeqCst)
                ),
            )
        }
        _ if header(request, "authorization")
            == format!("Bearer {}", used.load(Ordering::SeqCst)) =>
        {
            used.fetch_add(1, Ordering::SeqCst);
            content()
        }
        _ => {
            let challenge = format!(
                "Bearer realm=\"http://{}/token\",service=\"s\"",
                header(request, "host")
            );
            response(401, Some(("www-authenticate", &challenge)), "")
        }
    })
    .await;
    for good in [basic("get", "pw"), basic("post", "pw"), basic("", "fresh")] {
        assert_eq!(
            pull(
                &registry,
                &[basic("get", "wrong"), good.clone()],
                &Registries::default()
            )
            .await,
            Ok(good)
        );
    }
    let error = pull(&registry, &[], &Registries::default())
        .await
        .expect_err("anonymous");
    assert!(
        error.starts_with("pull access denied") && error.contains("who are you"),
        "{error}"
    );
}

#[tokio::test]
async fn a_busy_registry_is_asked_again_and_one_without_head_is_understood() {
    let count = AtomicUsize::new(0);
    let registry = serve(None, move |request, _| {
        match count.fetch_add(1, Ordering::SeqCst) % 3 {
            0 => response(429, Some(("retry-after", "0")), ""),
            1 => response(503, None, ""),
            _ if request.method == Method::HEAD => response(405, None, ""),
            _ => response(200, None, CONTENT),
        }
    })
    .await;
    assert_eq!(
        pull(&registry, &[], &Registries::default()).await,
        Ok(RegistryAuth::Anonymous)
    );
}

#[tokio::test]
async fn what_is_too_large_or_has_another_digest_is_refused() {
    for (part, body, wanted) in [
        (
            "/manifests/",
            " ".repeat(MANIFEST_LIMIT + 1),
            "is larger than",
        ),
        ("/manifests/", "[]".to_owned(), "has another digest"),
        ("/blobs/", "{} and more".to_owned(), "is larger than"),
    ] {
        let respond = move |request: &Parts, _: &str| match request.method == Method::GET
            && request.uri.path().contains(part)
        {
            true => response(200, None, &body),
            false => content(),
        };
        let error = pull(&serve(None, respond).await, &[], &Registries::default())
            .await
            .expect_err(wanted);
        assert!(error.contains(wanted), "{error}");
    }
}

#[tokio::test]
async fn mirrors_get_their_path_and_headers_but_no_pull_secret_and_their_errors_are_shown() {
    let root = tempfile::tempdir().expect("a directory");
    let origin = serve(None, |request, _| match request.uri.path() {
        "/v2/team/app/manifests/1" => content(),
        _ => response(404, None, ""),
    })
    .await;
    let namespace = format!("ns={}", origin.replace(':', "%3A"));
    let mirror = serve(None, move |request, _| {
        let is_right = request.uri.path().starts_with("/v2/cache/team/app/")
            && !request.uri.path().ends_with("/1")
            && request.uri.query() == Some(&namespace)
            && header(request, "authorization").is_empty();
        match (is_right, header(request, "x-key")) {
            (true, "k") => content(),
            (true, _) => response(403, None, r#"{"errors":[{"message":"no key"}]}"#),
            (false, _) => response(418, None, ""),
        }
    })
    .await;
    let hosts = format!(
        "[host.'http://{mirror}/v2/cache']\ncapabilities = ['pull']\noverride_path = true\n"
    );
    let registries = configured(
        root.path(),
        &origin,
        &[("hosts.toml", &format!("{hosts}header = {{ x-key = 'k' }}"))],
    );
    assert_eq!(
        pull(&origin, &[basic("a", "b")], &registries).await,
        Ok(basic("a", "b"))
    );
    let registries = configured(root.path(), &origin, &[("hosts.toml", &hosts)]);
    let error = pull(&origin, &[basic("a", "b")], &registries)
        .await
        .expect_err("no key");
    assert!(
        error.starts_with("not found") && error.contains("403 Forbidden - Server message: no key"),
        "{error}"
    );
}

#[tokio::test]
async fn a_self_signed_certificate_is_trusted_where_it_is_configured_and_valid() {
    let self_signed = |name: &str, change: fn(&mut CertificateParams)| {
        let (mut parameters, key) = (
            CertificateParams::new([name.to_owned()]).expect("a name"),
            KeyPair::generate().expect("a key"),
        );
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut parameters);
        (parameters.self_signed(&key).expect("a certificate"), key)
    };
    let (client, client_key) = self_signed("node", |parameters| {
        parameters.is_ca = IsCa::NoCa;
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    });
    let root = tempfile::tempdir().expect("a directory");
    let expired = |parameters: &mut CertificateParams| {
        parameters.not_after = rcgen::date_time_ymd(2001, 1, 1)
    };
    for ((certificate, key), wanted) in [
        (self_signed("127.0.0.1", |_| ()), None),
        (self_signed("other", |_| ()), Some("not valid for name")),
        (self_signed("127.0.0.1", expired), Some("Expired")),
    ] {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut clients = rustls::RootCertStore::empty();
        clients.add(client.der().clone()).expect("a root");
        let clients = WebPkiClientVerifier::builder_with_provider(clients.into(), provider.clone())
            .build()
            .expect("a verifier");
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions");
        let key = key.serialize_der().try_into().expect("a key");
        let config = config
            .with_client_cert_verifier(clients)
            .with_single_cert(vec![certificate.der().clone()], key);
        let registry = serve(Some(config.expect("a configuration")), |_, _| content()).await;

        let (ca, identity, identity_key) =
            (certificate.pem(), client.pem(), client_key.serialize_pem());
        let files = [
            ("me.cert", identity.as_str()),
            ("me.key", &identity_key),
            ("ca.crt", &ca),
        ];
        let pulled = pull(&registry, &[], &configured(root.path(), &registry, &files)).await;
        match wanted {
            None => assert_eq!(pulled, Ok(RegistryAuth::Anonymous)),
            Some(wanted) => assert!(
                pulled.as_ref().is_err_and(|error| error.contains(wanted)),
                "{pulled:?}"
            ),
        }
        assert!(
            pull(
                &registry,
                &[],
                &configured(root.path(), &registry, &files[..2])
            )
            .await
            .is_err(),
            "not trusted"
        );
        let error = pull(
            &registry,
            &[],
            &configured(root.path(), &registry, &[("ca.crt", "")]),
        )
        .await
        .expect_err("empty");
        assert!(error.contains("ca.crt holds no certificate"), "{error}");
    }
}
