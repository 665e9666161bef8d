//! Admits requests by the certificates of their clients.
//!
//! The handshake only proves that the client has the key of what it presents. Each request is then
//! checked against the CA of its own rule. So no choice of a server name gets around a CA, a
//! changed CA holds for open connections too, and a client gets a response that says what is wrong.

use std::sync::Arc;

use http::{Response, StatusCode};
use keelson_routing::middleware::{ClientAuth, Rejection, Verification};

use super::client_certificate::{Checked, Presented, examine};
use super::download::Content;
use super::failure::{Failure, MISCONFIGURED, MISDIRECTED};
use super::identity::Identity;
use super::peer::Peer;
use super::replies::redirect;

/// None if the request may pass. `identity` then has the client's certificate.
pub async fn check(
    auth: &Arc<ClientAuth>,
    peer: &Peer,
    identity: &mut Identity,
) -> Result<Option<Response<Content>>, Failure> {
    let authority = peer
        .server
        .secrets
        .load()
        .authorities
        .get(&auth.secret)
        .cloned()
        .ok_or(MISCONFIGURED)?;
    let unencrypted = Presented::new(None);
    let presented = match &peer.greeting {
        // It has named another host, or has connected before this one asked for certificates.
        Some(greeting) => greeting.presented.as_ref().ok_or(MISDIRECTED)?,
        None => &unencrypted,
    };
    let is_current =
        |it: &Arc<Checked>| Arc::ptr_eq(&it.by.0, auth) && Arc::ptr_eq(&it.by.1, &authority);
    let known = presented.checked.lock().clone().filter(is_current);
    let (chain, own) = (presented.chain.clone(), auth.clone());
    let checked = match known {
        Some(checked) => checked,
        None if chain.is_empty() => Arc::new(examine(&chain, own, authority)),
        None => {
            let busy = Failure::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "too many certificates wait to be checked",
            );
            let work = move || Arc::new(examine(&chain, own, authority));
            let checked = peer
                .server
                .signing
                .run(&auth.secret.namespace, work)
                .await
                .ok_or(busy)?;
            presented.checked.lock().insert(checked).clone()
        }
    };
    let why = match (checked.outcome, auth.verification) {
        (None, Verification::Required) => Some("this host requires a client certificate"),
        (None | Some(Ok(())), _)
        | (Some(Err(Rejection::UnknownIssuer)), Verification::LeftToBackend) => None,
        (Some(Err(rejection)), _) => Some(explain(rejection)),
    };
    match (why, &auth.error_page) {
        (Some(_), Some(page)) => return redirect(StatusCode::FOUND, page.clone()).map(Some),
        (Some(why), None) => return Err(Failure::new(StatusCode::BAD_REQUEST, why)),
        _ if !checked.is_admitted => {
            return Err(Failure::new(
                StatusCode::FORBIDDEN,
                "this client certificate is not allowed",
            ));
        }
        _ => {}
    }
    identity.certificate = Some(checked);
    Ok(None)
}

fn explain(rejection: Rejection) -> &'static str {
    match rejection {
        Rejection::UnknownIssuer => {
            "the client certificate is not of this host's CA, or its chain is too long"
        }
        Rejection::Invalid => {
            "the certificate is not for clients, or its chain has a signer that is no valid CA"
        }
        Rejection::Expired => "the client certificate has expired, or is not valid yet",
        Rejection::Revoked => "the client certificate is revoked",
        Rejection::NoCurrentList => {
            "ca.crl has expired, or has no list of the client certificate's issuer"
        }
    }
}
