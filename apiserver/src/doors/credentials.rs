//! What a request shows of its sender on each of the two ports, and who that is.

use std::sync::Arc;

use actix_web::{HttpRequest, dev::Extensions, http::header};
use keelson_objects::status::StatusError;
use keelson_process::identity::Identity;

use super::{connection::Connection, discovery::header_text};
use crate::authentication::{Authenticator, Credentials, User};
use crate::pipeline::Pipeline;
use crate::streams::websocket;

/// The user of a connection's client certificate, worked out when it was accepted.
struct CertificateUser(Arc<User>);

/// Leaves with a new connection of the REST port what its requests need to know of its certificate.
pub(super) fn of_connection(connection: &Connection, extensions: &mut Extensions) {
    let identity = connection.with_stream(|stream| {
        let [certificate, ..] = stream.get_ref().1.peer_certificates()? else { return None };
        Identity::of_certificate(certificate)
    });
    if let Some(identity) = identity {
        extensions.insert(CertificateUser(Authenticator::certificate_user(identity)));
    }
}

/// The sender of a request on the REST port, before impersonation.
pub(super) async fn of_request(http: &HttpRequest, pipeline: &Pipeline) -> Result<Arc<User>, StatusError> {
    let certificate = http.conn_data::<CertificateUser>().map(|user| &user.0);
    let scheme = header_text(http, header::AUTHORIZATION).split_once(' ');
    let bearer = scheme.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Bearer")).map(|(_, token)| token.trim());
    let among_protocols = if bearer.is_none() && websocket::is_wanted(http) { websocket::bearer(http) } else { None };
    let credentials = Credentials { certificate, bearer: bearer.or(among_protocols.as_deref()) };
    let sender = pipeline.authenticator.authenticate(credentials, &pipeline.registry, &pipeline.cache, &pipeline.store);
    sender.await.ok_or_else(|| StatusError::unauthorized(""))
}

/// The sender of a call on the gRPC port.
#[allow(clippy::result_large_err)]
pub(super) fn of_call<T>(call: &tonic::Request<T>, _pipeline: &Pipeline) -> Result<Arc<User>, tonic::Status> {
    let certificates = call.peer_certs();
    let leaf = certificates.as_ref().and_then(|certificates| certificates.first());
    let certificate = leaf.and_then(|leaf| Identity::of_certificate(leaf)).map(Authenticator::certificate_user);
    certificate.ok_or_else(|| tonic::Status::unauthenticated("a client certificate with a common name is required"))
}
