//! Bounds the memory of a tenant's gRPC messages. Their target is in the same message as their
//! body, so unlike a REST request they are read before they can be authorized or given seats.

use std::sync::Arc;

use futures::StreamExt;
use http::Request;
use http_body_util::{BodyStream, StreamBody};
use parking_lot::Mutex;
use tonic::{Status, body::Body};

use crate::flow_control::Held;
use crate::{credentials::Peer, gate::Gate};

/// Among a call's extensions: its message counts for as long as this is kept.
#[derive(Clone, Default)]
pub(crate) struct Received(Arc<Mutex<Option<Held>>>);

pub(super) fn counted(gate: &Gate, mut request: Request<Body>) -> Request<Body> {
    let certificate = request
        .extensions()
        .get::<Peer>()
        .and_then(|peer| peer.certificate.as_deref());
    let user = certificate.and_then(|certificate| {
        gate.pipeline
            .authenticator
            .revocations
            .user_of(certificate)
            .ok()
    });
    // All clients that will fail authentication count as one tenant.
    let (user, tenants, received) = (
        user.unwrap_or_default(),
        gate.tenants.clone(),
        Received::default(),
    );
    request.extensions_mut().insert(received.clone());
    request.map(|body| {
        Body::new(StreamBody::new(BodyStream::new(body).map(move |frame| {
            let frame = frame?;
            let more = tenants.receive(&user, frame.data_ref().map_or(0, |data| data.len()));
            let more = more.ok_or_else(|| {
                Status::resource_exhausted("too many large requests of this user at once")
            })?;
            match &mut *received.0.lock() {
                Some(held) => held.absorb(more),
                none => *none = Some(more),
            }
            Ok::<_, Status>(frame)
        })))
    })
}
