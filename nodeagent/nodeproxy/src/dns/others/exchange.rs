//! One query to servers that others run: by datagram, and over TCP when the response does not fit
//! into one.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hickory_proto::op::{Header, Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::RData;
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder};
use keelson_corefile::Upstreams;
use keelson_mesh::carried;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::super::records::Records;
use super::super::request::Request;
use super::super::response::Response;

/// What servers send that do not care.
const MAX_DATAGRAM_LENGTH: usize = 4096;
/// How long one server may think. Clients give up after five seconds.
const TIMEOUT: Duration = Duration::from_millis(1500);
const ROUNDS: usize = 2;
/// Nothing is kept for longer: names of the outside change too, and pods expect to hear of it.
const MAX_TTL: u32 = 30;
/// A failure is kept for a moment, so that who asks again at once costs nothing.
const FAILURE: Duration = Duration::from_secs(1);

/// Asks the servers in their order, beginning with the one that responded last. Gives the response,
/// and for how long it holds.
pub async fn ask(request: &Request, servers: &Upstreams) -> (Response, Duration) {
    let query = query(request);
    let first = servers.good.load(Ordering::Relaxed);
    let count = servers.addresses.len();
    let mut last = None;
    for turn in 0..count * ROUNDS {
        let index = (first + turn) % count;
        let began = std::time::Instant::now();
        let Some(reply) = ask_one(&query, servers.addresses[index], servers.is_tcp_only).await
        else {
            continue;
        };
        let Some((response, holds)) = read(&reply, request) else {
            continue;
        };
        super::super::metrics::forwarded(servers.addresses[index], response.code, began);
        if matches!(
            response.code,
            ResponseCode::NoError | ResponseCode::NXDomain
        ) {
            servers.good.store(index, Ordering::Relaxed);
            return (response, holds);
        }
        // Another server may know more; if none does, this is the response.
        last = Some(response.code);
        if turn + 1 >= count {
            break;
        }
    }
    let code = last
        .filter(|code| code.high() == 0)
        .unwrap_or(ResponseCode::ServFail);
    (Response::empty(code), FAILURE)
}

fn query(request: &Request) -> Message {
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.metadata.authentic_data = request.header.authentic_data;
    query.metadata.checking_disabled = request.header.checking_disabled;
    query
        .queries
        .push(Query::query(request.name(), request.kind()));
    query.edns = request.own_edns();
    query
}

async fn ask_one(query: &Message, server: SocketAddr, is_tcp_only: bool) -> Option<Vec<u8>> {
    let by_tcp = async || {
        timeout(TIMEOUT, by_stream(query, server))
            .await
            .ok()?
            .ok()
            .filter(|it| is_reply(query, it))
    };
    if is_tcp_only {
        return by_tcp().await;
    }
    let reply = match timeout(TIMEOUT, by_datagram(query, server)).await {
        Ok(Ok(reply)) => reply,
        Ok(Err(error)) => {
            tracing::debug!(%server, %error, "a name server cannot be asked");
            return None;
        }
        Err(_) => return None,
    };
    if !Header::from_bytes(&reply).ok()?.metadata.truncation {
        return Some(reply);
    }
    // What there is of a cut response is better than nothing.
    by_tcp().await.or(Some(reply))
}

/// From a port that the kernel draws for this query alone: who wants to forge a response has to
/// guess it too.
async fn by_datagram(query: &Message, server: SocketAddr) -> io::Result<Vec<u8>> {
    let socket = carried::connect_udp(server)?;
    socket
        .send(&query.to_vec().map_err(io::Error::other)?)
        .await?;
    let mut packet = vec![0; MAX_DATAGRAM_LENGTH];
    loop {
        let length = socket.recv(&mut packet).await?;
        if is_reply(query, &packet[..length]) {
            packet.truncate(length);
            return Ok(packet);
        }
    }
}

async fn by_stream(query: &Message, server: SocketAddr) -> io::Result<Vec<u8>> {
    let mut stream = carried::connect(server).await?;
    let query = query.to_vec().map_err(io::Error::other)?;
    let length = (query.len() as u16).to_be_bytes();
    stream.write_all(&[&length, &query[..]].concat()).await?;
    let mut packet = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut packet).await?;
    Ok(packet)
}

/// Whether a packet is the response to this very query. Its records are not read: a datagram may
/// end in the middle of one.
fn is_reply(query: &Message, packet: &[u8]) -> bool {
    let mut decoder = BinDecoder::new(packet);
    let Ok(Header { metadata, counts }) = Header::read(&mut decoder) else {
        return false;
    };
    let is_about = match counts.queries {
        1 => Query::read(&mut decoder).is_ok_and(|asked| query.queries.contains(&asked)),
        // Some servers leave the question section out when they refuse it.
        0 => metadata.response_code != ResponseCode::NoError,
        _ => false,
    };
    metadata.message_type == MessageType::Response && is_about && metadata.id == query.metadata.id
}

/// What of a reply clients get, and for how long it holds. None if it cannot be read.
fn read(packet: &[u8], request: &Request) -> Option<(Response, Duration)> {
    let Message {
        metadata,
        mut answers,
        mut authorities,
        mut additionals,
        ..
    } = Message::from_vec(packet).ok()?;
    for record in answers
        .iter_mut()
        .chain(&mut authorities)
        .chain(&mut additionals)
    {
        record.ttl = record.ttl.min(MAX_TTL);
    }
    // How long a "no" holds is the last number of the domain's SOA (RFC 2308).
    let denial_holds = authorities.iter().find_map(|record| match &record.data {
        RData::SOA(soa) => Some(record.ttl.min(soa.minimum)),
        _ => None,
    });
    let holds = answers
        .iter()
        .map(|record| record.ttl)
        .min()
        .or(denial_holds)
        .filter(|_| !metadata.truncation);
    let response = Response {
        code: metadata.response_code,
        is_authoritative: false,
        is_authentic: metadata.authentic_data
            && (request.header.authentic_data || request.is_dnssec_ok()),
        is_truncated: metadata.truncation,
        ..Records {
            answers,
            authorities,
            additionals,
        }
        .encode(request)
    };
    Some((
        response,
        Duration::from_secs(holds.unwrap_or_default().into()),
    ))
}
