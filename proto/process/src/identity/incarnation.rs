//! Which life of its cluster a component belongs to.
//!
//! A restore or a recovery begins a new incarnation of a cluster under the same CA, with a higher
//! number. The number stands in the certificate of every component, so only the CA can assign it
//! and every TLS handshake carries it. A component's certificate without a number is of the first
//! incarnation, 0. The certificates of users belong to none, and stay valid in all.

use keelson_tls::{ClientAuth, chain};
use rustls::CertificateError;
use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::files::{TlsFiles, read};
use crate::metrics::Counters;

/// A certificate states its incarnation in a URI alternative name, which is this prefix and the
/// number in decimal.
pub const URI_PREFIX: &str = "urn:keelson:incarnation:";
/// The annotation that carries the incarnation number on the API servers' Leases and EndpointSlice.
/// The first incarnation omits it.
pub const ANNOTATION: &str = "keelson.dev/incarnation";

static REFUSED: Counters = Counters::new(
    "keelson_incarnation_refused_handshakes_total",
    "TLS handshakes with a component of an earlier or a later incarnation of the cluster",
    &["peer"],
);

/// The kind of component that a certificate's common name stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    ApiServer,
    /// A member of the store, or the `keelson` command.
    Server,
    /// The controllers or the scheduler.
    Controller,
    Node,
}

/// The kind and the incarnation of a cluster component, as its certificate states them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Component {
    pub kind: Kind,
    pub incarnation: u64,
}

impl Component {
    /// Reads the component from a DER certificate, without verifying it. Returns `None` if the
    /// certificate is not a component's.
    pub fn of_certificate(der: &[u8]) -> Option<Component> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let kind = match certificate
            .subject()
            .iter_common_name()
            .next()?
            .as_str()
            .ok()?
        {
            "keelson:apiserver" => Kind::ApiServer,
            "keelson:raftstore" | "keelson:operator" => Kind::Server,
            "system:kube-controller-manager" | "system:kube-scheduler" => Kind::Controller,
            name if name.starts_with("system:node:") => Kind::Node,
            _ => return None,
        };
        let names = certificate.subject_alternative_name().ok().flatten();
        let incarnation = names
            .iter()
            .flat_map(|names| &names.value.general_names)
            .find_map(|name| match name {
                GeneralName::URI(uri) => uri.strip_prefix(URI_PREFIX)?.parse().ok(),
                _ => None,
            });
        Some(Component {
            kind,
            incarnation: incarnation.unwrap_or(0),
        })
    }

    /// Reads the component from the first certificate in a PEM text.
    pub fn of_pem(pem: &[u8]) -> Option<Component> {
        Component::of_certificate(chain(pem).ok()?.first()?)
    }

    /// Reads the component from the certificate file.
    pub fn of_files(files: &TlsFiles) -> Option<Component> {
        Component::of_pem(&read(&files.certificate).ok()?)
    }

    /// Returns true if this client is exempt from the incarnation check, because it names no
    /// incarnation and may not know of them.
    fn is_exempt(self, client_auth: ClientAuth) -> bool {
        self.incarnation == 0
            && match self.kind {
                // A worker of an earlier release never asks for a number. One that knows of them
                // checks its server.
                Kind::Node => true,
                // Users may run upstream's under these names. They use the REST port, which does
                // not require a certificate.
                Kind::Controller => client_auth != ClientAuth::Required,
                Kind::ApiServer | Kind::Server => false,
            }
    }
}

/// Fails the handshake if the server is a component of another incarnation than `own`.
pub(super) fn check_server(
    own: Option<Component>,
    server: &CertificateDer<'_>,
) -> Result<(), rustls::Error> {
    check(own, Component::of_certificate(server))
}

/// Fails the handshake if the client is a component of another incarnation than `own`, and is not
/// exempt.
pub(super) fn check_client(
    own: Option<Component>,
    client: &CertificateDer<'_>,
    client_auth: ClientAuth,
) -> Result<(), rustls::Error> {
    check(
        own,
        Component::of_certificate(client).filter(|client| !client.is_exempt(client_auth)),
    )
}

#[derive(thiserror::Error)]
#[error(
    "the peer is of incarnation {peer} of the cluster, and this component of incarnation {own}"
)]
struct Mismatch {
    own: u64,
    peer: u64,
}

/// rustls shows errors of this kind by `Debug`.
impl std::fmt::Debug for Mismatch {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, formatter)
    }
}

/// Counts and returns an error if both sides are components and their incarnations differ.
fn check(own: Option<Component>, peer: Option<Component>) -> Result<(), rustls::Error> {
    match own
        .zip(peer)
        .map(|(own, peer)| (own.incarnation, peer.incarnation))
    {
        Some((own, peer)) if own != peer => {
            REFUSED
                .with(&[if peer < own { "earlier" } else { "later" }])
                .inc();
            Err(
                CertificateError::Other(rustls::OtherError(std::sync::Arc::new(Mismatch {
                    own,
                    peer,
                })))
                .into(),
            )
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    #[tokio::test]
    async fn components_of_two_incarnations_do_not_connect_and_users_always_do() {
        let directory = tempfile::tempdir().expect("a directory");
        let (key, mut ca) = (
            KeyPair::generate().expect("a key"),
            CertificateParams::default(),
        );
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        std::fs::write(
            directory.path().join("ca"),
            ca.self_signed(&key).expect("signed").pem(),
        )
        .expect("written");
        let issuer = Issuer::new(ca, key);
        let files = |name: &str, incarnation: u64| {
            let mut leaf =
                CertificateParams::new(vec!["localhost".to_owned()]).expect("parameters");
            leaf.distinguished_name.push(DnType::CommonName, name);
            let uri = SanType::URI(
                format!("{URI_PREFIX}{incarnation}")
                    .try_into()
                    .expect("ASCII"),
            );
            leaf.subject_alt_names
                .extend((incarnation > 0).then_some(uri));
            let (key, file) = (
                KeyPair::generate().expect("a key"),
                directory.path().join(format!("{name}{incarnation}")),
            );
            let files = TlsFiles::new(file.with_file_name("ca"), file.with_extension("crt"), file);
            std::fs::write(
                &files.certificate,
                leaf.signed_by(&key, &issuer).expect("signed").pem(),
            )
            .expect("written");
            std::fs::write(&files.key, key.serialize_pem()).expect("written");
            files
        };
        use ClientAuth::{Optional, Required};
        const API: &str = "keelson:apiserver";
        // The server, the client, and whether they connect if the client checks its server, and if
        // it does not.
        for (server, client_auth, client, expected) in [
            ((API, 0), Required, ("system:node:a", 0), [true, true]),
            ((API, 7), Required, ("system:node:a", 7), [true, true]),
            ((API, 7), Required, ("system:node:a", 0), [false, true]),
            ((API, 7), Required, ("system:node:a", 5), [false, false]),
            ((API, 0), Required, ("system:node:a", 7), [false, false]),
            (
                (API, 7),
                Required,
                ("system:kube-scheduler", 0),
                [false, false],
            ),
            (
                (API, 7),
                Optional,
                ("system:kube-scheduler", 0),
                [false, true],
            ),
            ((API, 7), Optional, (API, 0), [false, false]),
            ((API, 7), Required, ("kubernetes-admin", 0), [true, true]),
            (("system:node:a", 7), Optional, (API, 0), [false, false]),
            (("system:node:a", 0), Optional, (API, 7), [false, false]),
            (("keelson:raftstore", 7), Required, (API, 0), [false, false]),
        ] {
            let acceptor = files(server.0, server.1)
                .server_config(client_auth)
                .expect("a server");
            let (acceptor, own) = (
                TlsAcceptor::from(Arc::new(acceptor)),
                files(client.0, client.1),
            );
            let configs = [
                own.client_config(),
                own.load().and_then(|material| material.client_config()),
            ];
            for (config, expected) in configs.into_iter().zip(expected) {
                let (near, far) = tokio::io::duplex(1 << 16);
                let connector = TlsConnector::from(Arc::new(config.expect("a client")));
                let connected = connector.connect("localhost".try_into().expect("a name"), near);
                let outcome = tokio::try_join!(connected, acceptor.accept(far)).map(drop);
                assert_eq!(
                    outcome.is_ok(),
                    expected,
                    "{client:?} at {server:?}: {outcome:?}"
                );
            }
        }
    }
}
