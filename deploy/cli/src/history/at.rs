//! `keelson at TIME -- COMMAND`: the command gets a kubeconfig whose server is this process, which
//! passes its reads on to the past.
//!
//! A kubeconfig that named the API server with a path prefix would be shorter, but `kubectl --raw`
//! drops the prefix and would write to the present.

use std::ffi::OsString;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode, header};
use keelson_remote::Remote;
use keelson_terminal::{Error, Result, platform};
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use tokio_rustls::TlsAcceptor;

use super::when;
use crate::loopback::{self, Listener, Response};

/// With one of these the command would speak to the present.
const OTHER_SERVER: [&str; 3] = ["--kubeconfig", "--server", "--kube-apiserver"];
/// They have no past, and clients need them.
const TIMELESS: [&str; 5] = ["/version", "/openapi/", "/healthz", "/livez", "/readyz"];
/// POSTs that only ask about the caller.
const REVIEWS: [&str; 3] = [
    "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews",
    "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews",
    "/apis/authentication.k8s.io/v1/selfsubjectreviews",
];
const MAX_REVIEW_BYTES: usize = 1 << 20;

/// Run a command such as kubectl, k9s or helm against the cluster as it was, read-only
#[derive(Args)]
#[group(id = "at")]
pub struct AtOptions {
    /// How long ago (10m, 2d), a time (14:05, 2026-01-02T14:05:00Z), or a revision from
    /// `keelson history`
    #[arg(allow_hyphen_values = true)]
    time: String,

    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

pub async fn at(common: &keelson_remote::Options, options: &AtOptions) -> Result<()> {
    let is_flag = |argument: &&OsString| {
        let argument = argument.to_string_lossy();
        OTHER_SERVER.contains(&argument.split('=').next().unwrap_or_default())
    };
    if let Some(flag) = options.command.iter().find(is_flag) {
        return Err(Error::new(format!(
            "with {}, the command would use the cluster as it is now",
            flag.display()
        ))
        .hint("give --kubeconfig to `keelson at`, before the --"));
    }
    let remote = Remote::connect(common).await?;
    let moment = match options.time.parse::<u64>() {
        Ok(revision) => revision.to_string(),
        Err(_) => when::parse(&options.time, &jiff::Zoned::now())?.to_string(),
    };
    // A gap is reported once, here, and not by each of the command's requests.
    remote
        .get::<Value>(&keelson_remote::keelson_path(
            "history/moment",
            &[("at", &moment)],
        ))
        .await?;

    let listener = Listener::bind(0).await?;
    let (tls, certificate) =
        self_signed().map_err(|error| Error::tried("make a certificate", error))?;
    let directory =
        tempfile::tempdir().map_err(|error| Error::tried("make a temporary directory", error))?;
    let (kubeconfig, name) = (
        directory.path().join("kubeconfig"),
        format!("at-{}", moment.replace(':', "-")),
    );
    let cluster = json!({ "server": format!("https://{}", listener.address), "certificate-authority-data": BASE64_STANDARD.encode(certificate) });
    let document = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": name,
        "contexts": [{ "name": name, "context": { "cluster": "past", "user": "caller", "namespace": remote.namespace } }],
        "clusters": [{ "name": "past", "cluster": cluster }],
        "users": [{ "name": "caller", "user": { "token": listener.token } }],
    });
    std::fs::write(&kubeconfig, document.to_string())
        .map_err(|error| Error::file("write", &kubeconfig, error))?;

    let mut command = tokio::process::Command::new(&options.command[0]);
    command
        .args(&options.command[1..])
        .env("KUBECONFIG", &kubeconfig)
        .env("KUBECACHEDIR", directory.path());
    command
        .env_remove("HELM_KUBEAPISERVER")
        .env_remove("HELM_KUBECONTEXT")
        .env_remove("HELM_KUBETOKEN");
    let prefix = format!("/keelson/v1/at/{moment}");
    let respond = async |request: Request<Incoming>| match listener.has_token(request.headers()) {
        true => pass_on(&remote, &prefix, request).await,
        false => loopback::failure(
            StatusCode::UNAUTHORIZED,
            "this port is for the command of `keelson at`",
        ),
    };
    let ended = tokio::select! {
        ended = platform::run(command) => ended.map_err(|error| Error::tried(format!("run {}", options.command[0].display()), error))?,
        () = listener.serve(Some(tls), respond) => return Err(Error::new("the local port has closed")),
    };
    drop(directory);
    std::process::exit(platform::exit_code(ended));
}

/// Clients send a token over TLS only. Also returns the certificate in PEM.
fn self_signed() -> Result<(TlsAcceptor, String), Box<dyn std::error::Error>> {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let builder = rustls::ServerConfig::builder_with_provider(Arc::new(
        rustls::crypto::aws_lc_rs::default_provider(),
    ));
    let builder = builder
        .with_safe_default_protocol_versions()?
        .with_no_client_auth();
    Ok((
        Arc::new(builder.with_single_cert(vec![made.cert.der().clone()], key)?).into(),
        made.cert.pem(),
    ))
}

async fn pass_on(remote: &Remote, prefix: &str, request: Request<Incoming>) -> Response {
    let (head, body) = request.into_parts();
    let path = head.uri.path();
    let prefix = match head.method {
        _ if !loopback::is_plain(path) => {
            return loopback::failure(StatusCode::NOT_FOUND, "no such path");
        }
        Method::GET if TIMELESS.iter().any(|timeless| path.starts_with(timeless)) => "",
        Method::GET => prefix,
        Method::POST if REVIEWS.contains(&path) => "",
        _ => {
            return loopback::failure(
                StatusCode::METHOD_NOT_ALLOWED,
                "the past is read-only; `keelson revert` and `keelson undelete` write",
            );
        }
    };
    let Ok(body) = Limited::new(body, MAX_REVIEW_BYTES).collect().await else {
        return loopback::failure(
            StatusCode::BAD_REQUEST,
            "the request's body is cut short or too large",
        );
    };
    let mut headers = hyper::HeaderMap::new();
    for (name, value) in &head.headers {
        if [
            header::ACCEPT,
            header::ACCEPT_ENCODING,
            header::CONTENT_TYPE,
        ]
        .contains(name)
            || name.as_str().starts_with("impersonate-")
        {
            headers.append(name, value.clone());
        }
    }
    let path = format!(
        "{prefix}{}",
        head.uri.path_and_query().map_or("/", |both| both.as_str())
    );
    let sent = remote
        .send(head.method, &path, headers, body.to_bytes().into())
        .await;
    loopback::passed_on(
        sent,
        &[
            header::CONTENT_TYPE,
            header::CONTENT_ENCODING,
            header::WARNING,
            header::RETRY_AFTER,
        ],
    )
}
