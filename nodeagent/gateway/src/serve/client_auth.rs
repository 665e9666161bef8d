//! Admits requests by the certificates of their clients.
//!
//! The handshake only proves that the client has the key of what it presents. Each request is then checked against the CA of its
//! own rule. So no choice of a server name gets around a CA, a changed CA holds for open connections too, and a client gets a
//! response that says what is wrong.

use std::sync::Arc;

use http::{HeaderMap, HeaderName, Response, StatusCode};
use keelson_routing::middleware::{ClientAuth, Verification};

use super::client_certificate::{Checked, Presented, examine};
use super::download::Content;
use super::failure::{Failure, MISCONFIGURED, MISDIRECTED};
use super::headers;
use super::peer::Peer;
use super::replies::redirect;

static HEADERS: [HeaderName; 4] = [
    HeaderName::from_static("ssl-client-verify"),
    HeaderName::from_static("ssl-client-subject-dn"),
    HeaderName::from_static("ssl-client-issuer-dn"),
    HeaderName::from_static("ssl-client-cert"),
];

/// None if the request may pass. It then tells the backend who the client is.
pub async fn check(
    auth: &Arc<ClientAuth>,
    peer: &Peer,
    request: &mut HeaderMap,
) -> Result<Option<Response<Content>>, Failure> {
    let authority = peer.server.secrets.load().authorities.get(&auth.secret).cloned().ok_or(MISCONFIGURED)?;
    let unencrypted = Presented::new(None);
    let presented = match &peer.greeting {
        // It has named another host, or has connected before this one asked for certificates.
        Some(greeting) => greeting.presented.as_ref().ok_or(MISDIRECTED)?,
        None => &unencrypted,
    };
    let is_current = |it: &Arc<Checked>| Arc::ptr_eq(&it.by.0, auth) && Arc::ptr_eq(&it.by.1, &authority);
    let known = presented.checked.lock().clone().filter(is_current);
    let (chain, own) = (presented.chain.clone(), auth.clone());
    let checked = match known {
        Some(checked) => checked,
        None if chain.is_empty() => Arc::new(examine(&chain, own, authority)),
        None => {
            let busy = Failure(StatusCode::SERVICE_UNAVAILABLE, "too many certificates wait to be checked");
            let work = move || Arc::new(examine(&chain, own, authority));
            let checked = peer.server.signing.run(&auth.secret.namespace, work).await.ok_or(busy)?;
            presented.checked.lock().insert(checked).clone()
        }
    };
    let why = match (auth.verification, presented.chain.is_empty()) {
        (Verification::Required, true) => Some("this host requires a client certificate"),
        (Verification::Required | Verification::Optional, false) if !checked.is_trusted => {
            Some("the client certificate has expired, is revoked, or is not of this host's CA")
        }
        _ => None,
    };
    match (why, &auth.error_page) {
        (Some(_), Some(page)) => return redirect(StatusCode::FOUND, page.clone()).map(Some),
        (Some(why), None) => return Err(Failure(StatusCode::BAD_REQUEST, why)),
        _ if !checked.is_admitted => {
            return Err(Failure(StatusCode::FORBIDDEN, "this client certificate is not allowed"));
        }
        _ => {}
    }
    headers::remove_alike(request, HEADERS.iter());
    request.extend(HEADERS.iter().cloned().zip(checked.values.iter().cloned()));
    Ok(None)
}
