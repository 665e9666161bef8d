//! The credentials of a request on each of the two ports, and whose they are.
//!
//! A client certificate is read once for each connection, and the connection is closed when it is
//! revoked or expires.

use std::sync::Arc;

use apiserver_auth::authentication::x509::ClientCertificate;
use apiserver_auth::authentication::{Failure, Presented};
use apiserver_pipeline::Pipeline;
use apiserver_pipeline::metrics::requests::certificate_was_used;
use apiserver_registry::user::User;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{self, HeaderMap, HeaderValue};
use keelson_objects::status::StatusError;
use tonic::transport::server::TcpConnectInfo;

use crate::messages::message::Head;

/// What the WebSocket subprotocol that carries a token begins with.
const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";

/// What the calls of one connection of the gRPC port know of it.
#[derive(Clone)]
pub(crate) struct Peer {
    pub addresses: TcpConnectInfo,
    pub certificate: Option<Arc<ClientCertificate>>,
}

pub(super) fn certificate_of(session: &rustls::ServerConnection) -> Option<Arc<ClientCertificate>> {
    ClientCertificate::parse(session.peer_certificates()?.first()?).map(Arc::new)
}

/// Takes the token out of a request's subprotocols before any handler sees it, so that no proxy can
/// pass it on to a pod or an extension API server. It is empty if it cannot be decoded, or if there
/// are several.
pub(super) fn take_protocol_token(headers: &mut HeaderMap) -> Option<String> {
    let values = headers
        .get_all(header::SEC_WEBSOCKET_PROTOCOL)
        .iter()
        .filter_map(|value| value.to_str().ok());
    let offers = values.flat_map(|value| value.split(',')).map(str::trim);
    let (tokens, others): (Vec<&str>, Vec<&str>) =
        offers.partition(|offer| offer.starts_with(TOKEN_PROTOCOL));
    let token = match tokens[..] {
        [] => return None,
        [offer] => URL_SAFE_NO_PAD
            .decode(&offer[TOKEN_PROTOCOL.len()..])
            .unwrap_or_default(),
        _ => Vec::new(),
    };
    match HeaderValue::from_str(&others.join(", "))
        .ok()
        .filter(|others| !others.is_empty())
    {
        Some(others) => headers.insert(header::SEC_WEBSOCKET_PROTOCOL, others),
        None => headers.remove(header::SEC_WEBSOCKET_PROTOCOL),
    };
    Some(String::from_utf8(token).unwrap_or_default())
}

/// The sender of a request on the REST port, before impersonation.
pub(super) async fn of_request(
    head: &Head,
    protocol_token: Option<&str>,
    pipeline: &Pipeline,
) -> Result<Arc<User>, StatusError> {
    let authorization = head.text(header::AUTHORIZATION).trim().split_once(' ');
    let of_scheme = |wanted: &str| {
        authorization
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case(wanted))
            .map(|(_, value)| value.trim())
    };
    let presented = Presented {
        basic: of_scheme("Basic"),
        certificate: head.client.certificate.as_deref(),
        bearer: of_scheme("Bearer"),
        protocol: protocol_token.filter(|_| head.wants_websocket()),
        path: head.path(),
    };
    presented
        .certificate
        .iter()
        .for_each(|certificate| certificate_was_used(certificate.expires_at));
    let authenticator = &pipeline.authenticator;
    authenticator
        .user_of(presented, pipeline.authentication_sources())
        .await
        .map_err(|failure| {
            authenticator.failures.record(&failure, head.client.address);
            failure.status()
        })
}

/// The sender of a call on the gRPC port.
#[allow(clippy::result_large_err)]
pub(super) fn of_call<T>(
    call: &tonic::Request<T>,
    pipeline: &Pipeline,
) -> Result<Arc<User>, tonic::Status> {
    let authenticator = &pipeline.authenticator;
    let user = match call
        .extensions()
        .get::<Peer>()
        .and_then(|peer| peer.certificate.as_deref())
    {
        Some(certificate) => {
            certificate_was_used(certificate.expires_at);
            authenticator.revocations.user_of(certificate)
        }
        None => Err(Failure::new(
            "a client certificate with a common name is required",
        )),
    };
    user.map_err(|failure| {
        authenticator.failures.record(&failure, call.remote_addr());
        tonic::Status::unauthenticated(failure.to_string())
    })
}
