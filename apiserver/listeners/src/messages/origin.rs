//! Where a request of the REST port came from, as its audit event tells it.

use std::net::IpAddr;

use apiserver_auth::audit::Origin;
use http::header::{self, HeaderName, HeaderValue};

use super::message::Head;

pub(crate) const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");
/// Addresses that are taken from a request's headers.
const CLAIMED_ADDRESSES: usize = 16;

/// The ID that the client or a proxy has given the request, or a new one.
pub(crate) fn audit_id(head: &Head) -> HeaderValue {
    let given = head
        .headers
        .get(AUDIT_ID)
        .filter(|id| !id.is_empty() && id.to_str().is_ok());
    given.cloned().unwrap_or_else(|| {
        let mut buffer = uuid::Uuid::encode_buffer();
        let id = uuid::Uuid::new_v4().hyphenated().encode_lower(&mut buffer);
        HeaderValue::from_str(id).expect("a UUID is ASCII")
    })
}

pub(crate) fn of<'a>(head: &'a Head, audit_id: &'a HeaderValue) -> Origin<'a> {
    let addresses_in = |name| head.text(HeaderName::from_static(name)).split(',');
    let claimed = addresses_in("x-forwarded-for").chain(addresses_in("x-real-ip"));
    let mut source_ips: Vec<IpAddr> = claimed
        .filter_map(|text| text.trim().parse().ok())
        .take(CLAIMED_ADDRESSES)
        .collect();
    source_ips.extend(head.client.address.map(|peer| peer.ip()));
    source_ips.dedup();
    Origin {
        audit_id: audit_id.to_str().unwrap_or_default().into(),
        uri: head
            .uri
            .path_and_query()
            .map_or(head.path(), |uri| uri.as_str())
            .into(),
        user_agent: head.text(header::USER_AGENT),
        source_ips,
    }
}

/// What upstream's audit event says of credentials that are nobody's.
pub(crate) fn failed_authentication(head: &Head) -> String {
    let scheme = head
        .text(header::AUTHORIZATION)
        .split_once(' ')
        .unwrap_or_default()
        .0
        .to_ascii_lowercase();
    match scheme.as_str() {
        "basic" | "bearer" => format!("Authentication failed, attempted: {scheme}"),
        _ => "Authentication failed".to_owned(),
    }
}
