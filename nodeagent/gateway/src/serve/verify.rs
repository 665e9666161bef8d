//! TLS to a backend that a BackendTLSPolicy covers.
//!
//! The handshake only proves that the backend has the key of what it presents. Its chain is checked
//! before anything is sent, and off the threads that serve requests, since a tenant chooses both
//! the chain and the CAs.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, LazyLock};

use keelson_client::ObjectKey;
use keelson_process::identity::x509::{self, Purpose};
use keelson_process::identity::{Bundle, verifier};
use keelson_routing::backend_tls::{AltName, Validation};
use keelson_routing::middleware::Authority;
use rustls::client::{Resumption, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use tokio_rustls::TlsConnector;
use x509_parser::prelude::GeneralName;

use super::dial::{self, Stream};
use super::turns::Turns;

const NO_CA: Untrusted = Untrusted("the backend's BackendTLSPolicy has no valid CA");
const NO_TLS: Untrusted = Untrusted("the TLS handshake with the backend failed");
const NOT_SIGNED: Untrusted =
    Untrusted("the backend's certificate has expired, or is of no CA of its BackendTLSPolicy");
const OTHER_NAME: Untrusted =
    Untrusted("the backend's certificate has no name that its BackendTLSPolicy asks for");

/// They leave the chain to [`check`]. Policies of different namespaces may have the same hostname,
/// so no session is kept under it.
static CONNECTORS: LazyLock<[TlsConnector; 2]> =
    LazyLock::new(|| dial::connectors(&verifier::checking(|_| Ok(())), &Resumption::disabled()));
static SYSTEM: LazyLock<Bundle> =
    LazyLock::new(|| Bundle::new(rustls_native_certs::load_native_certs().certs));

/// Why a backend gets no request. The client is told.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Untrusted(pub &'static str);

/// Returns the CAs that the policy names and that have been published.
pub fn authorities(
    validation: &Validation,
    all: &HashMap<ObjectKey, Arc<Authority>>,
) -> Vec<Arc<Authority>> {
    validation
        .authorities
        .iter()
        .filter_map(|source| all.get(&source.published()))
        .cloned()
        .collect()
}

pub async fn encrypt(
    stream: impl Stream + 'static,
    (validation, authorities): (Arc<Validation>, Vec<Arc<Authority>>),
    http2: bool,
    turns: &Turns,
) -> io::Result<Box<dyn Stream>> {
    if authorities.is_empty() && !validation.trusts_system {
        return Err(io::Error::other(NO_CA));
    }
    let name = ServerName::try_from(validation.hostname.clone())
        .map_err(|_| io::Error::other(OTHER_NAME))?;
    let stream = CONNECTORS[usize::from(http2)]
        .connect(name, stream)
        .await
        .map_err(|_| io::Error::other(NO_TLS))?;
    let (chain, namespace) = (
        stream
            .get_ref()
            .1
            .peer_certificates()
            .unwrap_or_default()
            .to_vec(),
        validation.namespace.clone(),
    );
    let checked = turns
        .run(&namespace, move || check(&chain, &validation, &authorities))
        .await;
    checked
        .unwrap_or(Err(Untrusted("too many certificates wait to be checked")))
        .map_err(io::Error::other)?;
    Ok(Box::new(stream))
}

fn check(
    chain: &[CertificateDer<'_>],
    validation: &Validation,
    authorities: &[Arc<Authority>],
) -> Result<(), Untrusted> {
    let (leaf, intermediates) = chain.split_first().ok_or(NOT_SIGNED)?;
    let parsed = ParsedCertificate::try_from(leaf).map_err(|_| NOT_SIGNED)?;
    let fields = x509::parse(leaf).map_err(|_| NOT_SIGNED)?;
    let mut bundles = authorities
        .iter()
        .map(|it| it.bundle())
        .chain(validation.trusts_system.then(|| &*SYSTEM));
    if !bundles.any(|bundle| {
        bundle
            .verify(Purpose::Server, leaf, intermediates, UnixTime::now())
            .is_ok()
    }) {
        return Err(NOT_SIGNED);
    }
    let own = fields
        .subject_alternative_name()
        .ok()
        .flatten()
        .map_or(&[][..], |it| &it.value.general_names);
    let has_host = |host: &str| match host.strip_prefix('*') {
        Some(suffix) => own
            .iter()
            .any(|it| matches!(it, GeneralName::DNSName(name) if name.ends_with(suffix))),
        None => {
            ServerName::try_from(host).is_ok_and(|name| verify_server_name(&parsed, &name).is_ok())
        }
    };
    let has_name = match &validation.names[..] {
        [] => has_host(&validation.hostname),
        names => names.iter().any(|name| match name {
            AltName::Host(host) => has_host(host),
            AltName::Uri(uri) => own.contains(&GeneralName::URI(uri)),
        }),
    };
    if has_name { Ok(()) } else { Err(OTHER_NAME) }
}
