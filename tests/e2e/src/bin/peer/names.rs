//! A name server over UDP: one address for each name that it was told of, and of all others that
//! they do not exist.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, UdpSocket};

use super::Result;

const HEADER: usize = 12;
const MAX_QUERY_BYTES: usize = 512;
/// The type of addresses (RFC 1035).
const A: [u8; 2] = [0, 1];
/// A response that was found for the client, and the same with the code for a name that does not
/// exist.
const FOUND: [u8; 2] = [0x81, 0x80];
const NO_SUCH_NAME: [u8; 2] = [0x81, 0x83];

pub fn serve(address: &str, names: &[&str]) -> Result<()> {
    let mut known = BTreeMap::new();
    for pair in names {
        let (name, address) = pair.split_once('=').ok_or("write NAME=IP")?;
        known.insert(name.to_owned(), address.parse()?);
    }
    let socket = UdpSocket::bind(address)?;
    let mut query = [0; MAX_QUERY_BYTES];
    loop {
        let (length, client) = socket.recv_from(&mut query)?;
        if let Some(reply) = reply(&query[..length], &known) {
            let _ = socket.send_to(&reply, client);
        }
    }
}

/// None for what is no question.
fn reply(query: &[u8], known: &BTreeMap<String, Ipv4Addr>) -> Option<Vec<u8>> {
    let (name, end) = name(query)?;
    let question = query.get(HEADER..end + 4)?;
    let address = known.get(&name);
    let response = address.filter(|_| query[end..end + 2] == A);

    let mut reply = query[..2].to_vec();
    reply.extend(if address.is_some() {
        FOUND
    } else {
        NO_SUCH_NAME
    });
    reply.extend([0, 1, 0, u8::from(response.is_some()), 0, 0, 0, 0]);
    reply.extend(question);
    if let Some(address) = response {
        // The name as it stands in the question; type, class, five seconds to live, and the length.
        reply.extend([0xc0, HEADER as u8, 0, 1, 0, 1, 0, 0, 0, 5, 0, 4]);
        reply.extend(address.octets());
    }
    Some(reply)
}

/// The name that is asked for, and where it ends.
fn name(query: &[u8]) -> Option<(String, usize)> {
    let mut labels = Vec::new();
    let mut at = HEADER;
    loop {
        let length = usize::from(*query.get(at)?);
        at += 1;
        if length == 0 {
            return Some((labels.join("."), at));
        }
        labels.push(String::from_utf8_lossy(query.get(at..at + length)?).to_lowercase());
        at += length;
    }
}
