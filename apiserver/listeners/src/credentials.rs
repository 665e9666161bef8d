//! The credentials of a request on each of the two ports, and whose they are.
//!
//! A client certificate is read once for each connection, and the connection is closed when it is revoked or expires.

use std::net::Shutdown;
use std::sync::Arc;

use actix_web::dev::{Extensions, ServiceRequest};
use actix_web::http::header::{self, HeaderValue};
use actix_web::{HttpMessage, HttpRequest};
use keelson_objects::status::StatusError;
use socket2::SockRef;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::server::TcpConnectInfo;

use super::{connection::Connection, discovery::header_text};
use crate::authentication::{Failure, Presented, Sources, User, x509::ClientCertificate};
use crate::metrics::requests::certificate_was_used;
use crate::pipeline::Pipeline;
use crate::streams::websocket;

/// What the WebSocket subprotocol that carries a token begins with.
const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";

/// The client certificate of a connection of the REST port, with the task that closes the connection.
struct Certified {
    certificate: Arc<ClientCertificate>,
    _closer: AbortOnDropHandle<()>,
}

/// The token that was among a request's subprotocols. Empty if it could not be decoded.
struct ProtocolToken(String);

/// What the calls of one connection of the gRPC port know of it.
#[derive(Clone)]
pub(crate) struct Peer {
    pub addresses: TcpConnectInfo,
    pub certificate: Option<Arc<ClientCertificate>>,
}

pub(super) fn certificate_of(session: &rustls::ServerConnection) -> Option<Arc<ClientCertificate>> {
    ClientCertificate::parse(session.peer_certificates()?.first()?).map(Arc::new)
}

/// Leaves with a new connection of the REST port what its requests need to know of its certificate.
pub(super) fn of_connection(connection: &Connection, extensions: &mut Extensions, pipeline: &Arc<Pipeline>) {
    let Some(certificate) = connection.with_stream(|stream| certificate_of(stream.get_ref().1)) else { return };
    let (line, pipeline, watched) = (connection.line(), pipeline.clone(), certificate.clone());
    let closer = actix_web::rt::spawn(async move {
        pipeline.authenticator.revocations.until_invalid(&watched).await;
        line.with_stream(|stream| SockRef::from(stream.get_ref().0).shutdown(Shutdown::Both));
    });
    extensions.insert(Certified { certificate, _closer: AbortOnDropHandle::new(closer) });
}

/// Takes the token out of a request's subprotocols before any handler sees it, so that no proxy can pass it on to a pod or
/// an extension API server.
pub(super) fn take_protocol_token(request: &mut ServiceRequest) {
    if !request.headers().contains_key(header::SEC_WEBSOCKET_PROTOCOL) {
        return;
    }
    let offers = websocket::offers(request.request());
    let (tokens, others): (Vec<&str>, Vec<&str>) = offers.iter().partition(|offer| offer.starts_with(TOKEN_PROTOCOL));
    if tokens.is_empty() {
        return;
    }
    let token = websocket::bearer(request.request()).filter(|_| tokens.len() == 1).unwrap_or_default();
    match HeaderValue::from_str(&others.join(", ")).ok().filter(|others| !others.is_empty()) {
        Some(others) => request.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, others),
        None => request.headers_mut().remove(header::SEC_WEBSOCKET_PROTOCOL),
    };
    request.extensions_mut().insert(ProtocolToken(token));
}

/// The sender of a request on the REST port, before impersonation.
pub(super) async fn of_request(http: &HttpRequest, pipeline: &Pipeline) -> Result<Arc<User>, StatusError> {
    let authorization = header_text(http, header::AUTHORIZATION).trim().split_once(' ');
    let of_scheme = |wanted: &str| {
        authorization.filter(|(scheme, _)| scheme.eq_ignore_ascii_case(wanted)).map(|(_, value)| value.trim())
    };
    let protocol = match websocket::is_wanted(http) {
        true => http.extensions().get::<ProtocolToken>().map(|token| token.0.clone()),
        false => None,
    };
    let presented = Presented {
        basic: of_scheme("Basic"),
        certificate: http.conn_data::<Certified>().map(|certified| &*certified.certificate),
        bearer: of_scheme("Bearer"),
        protocol: protocol.as_deref(),
        path: http.path(),
    };
    presented.certificate.iter().for_each(|certificate| certificate_was_used(certificate.expires_at));
    let authenticator = &pipeline.authenticator;
    authenticator.user_of(presented, Sources::of(pipeline)).await.map_err(|failure| {
        authenticator.failures.record(&failure, http.peer_addr());
        failure.status()
    })
}

/// The sender of a call on the gRPC port.
#[allow(clippy::result_large_err)]
pub(super) fn of_call<T>(call: &tonic::Request<T>, pipeline: &Pipeline) -> Result<Arc<User>, tonic::Status> {
    let authenticator = &pipeline.authenticator;
    let user = match call.extensions().get::<Peer>().and_then(|peer| peer.certificate.as_deref()) {
        Some(certificate) => {
            certificate_was_used(certificate.expires_at);
            authenticator.revocations.user_of(certificate)
        }
        None => Err(Failure::new("a client certificate with a common name is required")),
    };
    user.map_err(|failure| {
        authenticator.failures.record(&failure, call.remote_addr());
        tonic::Status::unauthenticated(failure.to_string())
    })
}
