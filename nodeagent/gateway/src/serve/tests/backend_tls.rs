//! Backends that a BackendTLSPolicy covers.

use keelson_routing::backend_tls::{Policies, Policy};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::super::backend::{Transport, Way};
use super::client_certificates::Certificates;
use super::site::{Site, object};
use super::*;

async fn echo_with(pair: CertifiedKey) -> SocketAddr {
    let builder = keelson_tls::server().with_no_client_auth();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(
        builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(pair))),
    ));
    let (listener, address) = bind().await;
    tokio::spawn(async move {
        while let Ok((stream, client)) = listener.accept().await {
            if let Ok(stream) = acceptor.accept(stream).await {
                tokio::spawn(serve_echo(Box::new(stream), address, client));
            }
        }
    });
    address
}

#[tokio::test]
async fn a_backend_gets_a_request_only_with_the_key_of_a_certificate_that_its_policy_trusts() {
    let (certificates, site) = (
        Certificates::new(),
        Site::with_rules(json!([{ "backendRefs": [{ "name": "web", "port": 80 }] }])).await,
    );
    let trusted = ["ca", "own"].map(|name| {
        (
            ObjectKey::new("shop", &format!("configmap/{name}")),
            Arc::new(certificates.authority(name)),
        )
    });
    site.server.secrets.store(Arc::new(Secrets {
        authorities: trusted.into(),
        ..Secrets::default()
    }));
    let (host, uri) = (
        |it: &str| json!([{ "type": "Hostname", "hostname": it }]),
        |it: &str| json!([{ "type": "URI", "uri": it }]),
    );
    for (certificate, key, authority, hostname, names, expected) in [
        ("web", "web", "ca", "web.test", json!([]), "\"headers\""),
        ("own", "own", "own", "web.test", json!([]), "\"headers\""),
        (
            "web",
            "web",
            "ca",
            "other.test",
            uri("spiffe://shop/web"),
            "\"headers\"",
        ),
        (
            "web",
            "web",
            "ca",
            "other.test",
            host("*.test"),
            "\"headers\"",
        ),
        ("web", "web", "ca", "other.test", json!([]), "has no name"),
        (
            "web",
            "web",
            "ca",
            "web.test",
            host("other.test"),
            "has no name",
        ),
        (
            "web",
            "web",
            "ca",
            "web.test",
            uri("spiffe://shop/other"),
            "has no name",
        ),
        ("own", "own", "ca", "web.test", json!([]), "of no CA"),
        (
            "late-web",
            "late-web",
            "ca",
            "web.test",
            json!([]),
            "has expired",
        ),
        (
            "stranger-web",
            "stranger-web",
            "ca",
            "web.test",
            json!([]),
            "of no CA",
        ),
        ("web", "web", "", "web.test", json!([]), "of no CA"),
        (
            "web",
            "web",
            "missing",
            "web.test",
            json!([]),
            "no valid CA",
        ),
        (
            "web",
            "ann",
            "ca",
            "web.test",
            json!([]),
            "handshake with the backend failed",
        ),
    ] {
        let mut validation = json!({ "hostname": hostname, "subjectAltNames": names });
        match authority {
            "" => validation["wellKnownCACertificates"] = "System".into(),
            name => {
                validation["caCertificateRefs"] =
                    json!([{ "group": "", "kind": "ConfigMap", "name": name }])
            }
        }
        let spec = json!({ "targetRefs": [{ "group": "", "kind": "Service", "name": "web" }], "validation": validation });
        let policies = Policies::of(&[object::<Policy>("BackendTLSPolicy", spec)]);
        let validation = policies
            .of_port(&ObjectKey::new("shop", "web"), "https")
            .cloned();
        let endpoint = echo_with(CertifiedKey::new(
            certificates.pair(certificate).cert,
            certificates.pair(key).key,
        ))
        .await;
        site.backend("web").set_by(
            Transport::new(Default::default(), Way::Endpoint, validation),
            [endpoint],
            "",
        );
        let got = site.send("GET /", &[]).await;
        let body = String::from_utf8_lossy(&got.body);
        assert!(
            body.contains(expected),
            "{certificate} of {authority} for {hostname} {names}: {body}"
        );
        assert_eq!(
            got.status,
            if expected.starts_with('"') { 200 } else { 502 }
        );
    }
}
