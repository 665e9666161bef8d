//! Reads who asks for which host, and makes a message's headers fit for the next hop.

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::{StatusCode, Version};
use keelson_formats::host::without_brackets;
use keelson_grpc::observation::response::Reason;
use keelson_routing::header_names::{canonical, is_set_by_gateway};
use keelson_routing::middleware::{Template, Variables};
use keelson_routing::rule::{Cookie, Settings};

use super::failure::Failure;
use super::peer::Peer;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
/// Tornado believes it before `X-Forwarded-Proto`.
const SCHEME: HeaderName = HeaderName::from_static("x-scheme");
pub const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
/// How often gateways have sent a request to a host that a tenant has named, which may be a gateway
/// again.
pub const HOPS: HeaderName = HeaderName::from_static("x-keelson-hops");
const MAX_HOPS: u16 = 4;
/// Marks the request of a sign-on, and names the protected host. It only narrows the choice of
/// rules, so a client gains nothing by it.
pub const SIGN_ON_FOR: HeaderName = HeaderName::from_static("x-keelson-sign-on-for");
/// The limit for all values that one snippet makes of a request.
const MAX_EXPANDED_BYTES: usize = 256 << 10;
/// Endpoints in one affinity cookie.
pub const REMEMBERED: usize = 16;
/// A name, a dot, and a port.
const MAX_AUTHORITY_LENGTH: usize = 253 + 1 + 6;

/// The host and port as the client wrote them. None if there are two, or none where HTTP demands
/// one.
pub fn authority(request: &Parts, peer: &Peer) -> Option<HeaderValue> {
    let mut hosts = request.headers.get_all(header::HOST).iter();
    match (request.uri.authority(), hosts.next(), hosts.next()) {
        (_, _, Some(_)) => None,
        (Some(authority), ..) => authority.as_str().try_into().ok(),
        (None, Some(host), _) => Some(host.clone()),
        _ => (request.version == Version::HTTP_10)
            .then(|| peer.destination.to_string().try_into().ok())?,
    }
}

/// Returns the host of an authority in lower case, without the port and a trailing dot. Returns
/// `None` if the host is not a name or an address.
pub fn host(authority: &HeaderValue) -> Option<Cow<'_, str>> {
    let text = authority
        .to_str()
        .ok()
        .filter(|text| text.len() <= MAX_AUTHORITY_LENGTH)?;
    let host = match text.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => text,
    };
    let is_name = || {
        host.bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_'))
    };
    let is_address = || {
        host.strip_prefix('[')
            .and_then(|it| it.strip_suffix(']')?.parse::<IpAddr>().ok())
            .is_some()
    };
    let host = (is_name() || is_address())
        .then(|| host.trim_end_matches('.'))
        .filter(|host| !host.is_empty())?;
    Some(if host.bytes().any(|byte| byte.is_ascii_uppercase()) {
        host.to_ascii_lowercase().into()
    } else {
        host.into()
    })
}

/// The client of a request: the peer, or the client that the peer forwards for if it is a trusted
/// proxy.
#[derive(Clone, Copy)]
pub struct Client {
    pub address: IpAddr,
    pub https: bool,
    pub is_behind_proxy: bool,
}

pub fn client(headers: &HeaderMap, peer: &Peer) -> Client {
    if peer.stands_for_client
        && let Some(address) = items(headers, REAL_IP, ',').next().and_then(address_of)
    {
        return Client {
            address,
            https: peer.tls,
            is_behind_proxy: true,
        };
    }
    let is_trusted = |address: &IpAddr| {
        peer.server
            .trusted_proxies
            .iter()
            .any(|range| range.contains(address))
    };
    let mut client = Client {
        address: peer.address,
        https: peer.tls,
        is_behind_proxy: is_trusted(&peer.address),
    };
    if client.is_behind_proxy {
        // If each proxy has added one, only the last is not the client's own word.
        let is_encrypted = |scheme: &str| {
            ["https", "wss"]
                .iter()
                .any(|it| it.eq_ignore_ascii_case(scheme))
        };
        client.https = items(headers, FORWARDED_PROTO, ',')
            .next_back()
            .map_or(peer.tls, is_encrypted);
        // Each proxy has added its own client. What stands before the first untrusted one may be
        // made up.
        for hop in items(headers, FORWARDED_FOR, ',').rev() {
            match address_of(hop) {
                Some(address) if is_trusted(&client.address) => {
                    client.address = address.to_canonical()
                }
                _ => break,
            }
        }
    }
    client
}

/// Some proxies add the port, or brackets.
fn address_of(hop: &str) -> Option<IpAddr> {
    let with_port = || hop.parse::<SocketAddr>().ok().map(|socket| socket.ip());
    without_brackets(hop).parse().ok().or_else(with_port)
}

pub fn is_allowed(settings: &Settings, client: IpAddr) -> bool {
    let is_in = |ranges: &Vec<ipnet::IpNet>| ranges.iter().any(|range| range.contains(&client));
    settings.allowed.as_ref().is_none_or(is_in) && !is_in(&settings.denied)
}

pub fn items(
    headers: &HeaderMap,
    name: HeaderName,
    separator: char,
) -> impl DoubleEndedIterator<Item = &str> {
    let values = headers
        .get_all(name)
        .into_iter()
        .map(|value| value.to_str().unwrap_or_default());
    values
        .flat_map(move |value| value.split(separator))
        .map(str::trim)
}

pub fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    items(headers, header::COOKIE, ';').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// The protocol that an HTTP/1.1 client wants to switch to. Never HTTP/2, whose requests would pass
/// no rule.
pub fn upgrade(request: &Parts) -> Option<HeaderValue> {
    let protocol = request
        .headers
        .get(header::UPGRADE)
        .filter(|_| request.version == Version::HTTP_11)?;
    let is_asked = items(&request.headers, header::CONNECTION, ',')
        .any(|item| item.eq_ignore_ascii_case("upgrade"));
    let name = protocol.to_str().ok()?.to_ascii_lowercase();
    (is_asked && !name.contains("h2") && !name.contains("http/")).then(|| protocol.clone())
}

pub fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(header::UPGRADE, protocol);
}

/// Removes what is about one connection (RFC 9110, section 7.6.1). Each hop frames the body itself.
pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    if headers.contains_key(header::TRANSFER_ENCODING) {
        headers.remove(header::CONTENT_LENGTH);
    }
    let named = items(headers, header::CONNECTION, ',')
        .filter(|name| !name.eq_ignore_ascii_case("keep-alive"));
    let named: Vec<HeaderName> = named.filter_map(|name| name.parse().ok()).collect();
    named
        .into_iter()
        .for_each(|name| drop(headers.remove(name)));
    remove_where(headers, |name| {
        matches!(
            name,
            "connection"
                | "keep-alive"
                | "proxy-connection"
                | "te"
                | "transfer-encoding"
                | "upgrade"
                | "http2-settings"
        )
    });
}

pub fn remove_where(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    let mut found = headers
        .keys()
        .filter(|name| is_unwanted(name.as_str()))
        .cloned();
    // Most messages have at most one, `Connection`, which then takes no allocation.
    let Some(first) = found.next() else { return };
    let others = Vec::from_iter(found);
    [first]
        .into_iter()
        .chain(others)
        .for_each(|name| drop(headers.remove(name)));
}

/// Removes the headers that a backend could read as one of these.
pub fn remove_alike<'a>(headers: &mut HeaderMap, names: impl Iterator<Item = &'a HeaderName>) {
    let names = Vec::from_iter(names.map(|name| canonical(name.as_str())));
    if !names.is_empty() {
        remove_where(headers, |name| names.contains(&canonical(name)));
    }
}

/// Returns the values that a snippet's headers have for one request.
pub fn expand<'a>(
    templates: &'a [(HeaderName, Template)],
    variables: &Variables<'_>,
) -> Result<Vec<(&'a HeaderName, HeaderValue)>, Failure> {
    let (mut all, mut size) = (Vec::new(), 0);
    for (name, template) in templates {
        let value = template
            .expand(variables)
            .and_then(|text| HeaderValue::try_from(text).ok());
        let value = value.filter(|value| size + value.len() <= MAX_EXPANDED_BYTES);
        let value = value.ok_or(Failure::new(
            StatusCode::URI_TOO_LONG,
            "the request is too long for the headers that are made of it",
        ))?;
        size += value.len();
        all.push((name, value));
    }
    Ok(all)
}

/// The next value of [`HOPS`].
pub fn next_hop(headers: &HeaderMap) -> Result<HeaderValue, Failure> {
    match items(headers, HOPS, ',')
        .next()
        .and_then(|count| count.parse().ok())
        .unwrap_or(0)
    {
        count @ ..MAX_HOPS => Ok((count + 1).into()),
        _ => Err(Failure::new(
            StatusCode::LOOP_DETECTED,
            "an auth-url or an ExternalName leads back to this rule",
        )
        .because(Reason::SignOnFailed)),
    }
}

/// The ids of endpoints in an affinity cookie, the latest first. All Services of a host share the
/// cookie, and each needs its own.
pub fn remembered<'a>(
    headers: &'a HeaderMap,
    affinity: Option<&Cookie>,
) -> impl Iterator<Item = &'a str> + use<'a> {
    affinity
        .and_then(|it| cookie(headers, &it.name))
        .into_iter()
        .flat_map(|ids| ids.split('|'))
        .take(REMEMBERED)
}

/// Whether a backend would take a header for the word of a proxy, which the peer may not give.
fn is_forged(name: &str, client: Client) -> bool {
    let canonical = canonical(name);
    match canonical.strip_prefix("x-forwarded-") {
        // A trusted proxy replaces the usual spelling of these, and passes a client's other
        // spellings on.
        Some("for" | "host" | "port" | "prefix" | "ssl") => {
            !client.is_behind_proxy || canonical != name
        }
        Some("scheme") => true,
        _ if name == "forwarded" => !client.is_behind_proxy,
        _ => {
            (is_set_by_gateway(&canonical) && name != "host")
                || canonical.starts_with("x-original-forwarded-")
        }
    }
}

/// Makes a client's headers those of the request to a backend.
pub fn forward(headers: &mut HeaderMap, peer: &Peer, client: Client, authority: &HeaderValue) {
    let wants_trailers =
        items(headers, header::TE, ',').any(|item| item.eq_ignore_ascii_case("trailers"));
    remove_hop_by_hop(headers);
    // `Proxy` becomes HTTP_PROXY in CGI programs. The gateway itself responds to `Expect`.
    remove_where(headers, |name| {
        matches!(name, "proxy" | "expect") || SIGN_ON_FOR == name || is_forged(name, client)
    });
    if wants_trailers {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
    // HTTP/2 may split cookies, and HTTP/1.1 may not.
    join(headers, header::COOKIE, b"; ");
    headers.append(FORWARDED_FOR, peer.address_value.clone());
    let mut address = peer.address_value.clone();
    if client.is_behind_proxy {
        join(headers, FORWARDED_FOR, b", ");
        address = client.address.to_string().try_into().unwrap_or(address);
    }
    headers.insert(REAL_IP, address);
    let scheme = if client.https {
        const { HeaderValue::from_static("https") }
    } else {
        const { HeaderValue::from_static("http") }
    };
    headers.insert(SCHEME, scheme.clone());
    headers.insert(FORWARDED_PROTO, scheme);
    headers
        .entry(FORWARDED_HOST)
        .or_insert_with(|| authority.clone());
    headers
        .entry(FORWARDED_PORT)
        .or_insert_with(|| peer.port_value.clone());
    headers.insert(header::HOST, authority.clone());
}

fn join(headers: &mut HeaderMap, name: HeaderName, separator: &[u8]) {
    if headers.get_all(&name).iter().nth(1).is_some() {
        let all: Vec<&[u8]> = headers
            .get_all(&name)
            .iter()
            .map(HeaderValue::as_bytes)
            .collect();
        if let Ok(joined) = HeaderValue::try_from(all.join(separator)) {
            headers.insert(name, joined);
        }
    }
}
