//! What a name in the cluster's domain means, by its labels alone (Kubernetes DNS specification
//! 1.1).

use std::net::IpAddr;

use super::super::request::Request;

/// Services and namespaces are named as the index has them.
#[derive(Debug, PartialEq, Eq)]
pub enum Meaning<'a> {
    /// The domain itself.
    Domain,
    /// Nothing is here, but names are below.
    Branch,
    Version,
    /// The server, as the SOA names it.
    Server,
    Namespace(&'a [u8]),
    Service(&'a [u8]),
    Endpoint {
        label: &'a [u8],
        service: &'a [u8],
    },
    Port {
        name: &'a [u8],
        protocol: &'a [u8],
        service: &'a [u8],
    },
    Pod {
        address: Option<IpAddr>,
        namespace: &'a [u8],
    },
    Nothing,
}

/// `labels` is how many come before the domain.
pub fn meaning(request: &Request, labels: usize) -> Meaning<'_> {
    let label = |index| request.label(index);
    let Some(last) = labels.checked_sub(1) else {
        return Meaning::Domain;
    };
    match (label(last), labels) {
        (b"svc" | b"pod" | b"dns", 1) => Meaning::Branch,
        (b"dns-version", 1) => Meaning::Version,
        (b"dns", 2) if label(0) == b"ns" => Meaning::Server,
        (b"svc" | b"pod", 2) => Meaning::Namespace(request.wire(0, 1)),
        (b"pod", 3) => Meaning::Pod {
            address: dashed(label(0)),
            namespace: request.wire(1, 2),
        },
        (b"svc", 3) => Meaning::Service(request.wire(0, 2)),
        (b"svc", 4) => Meaning::Endpoint {
            label: label(0),
            service: request.wire(1, 3),
        },
        (b"svc", 5) => Meaning::Port {
            name: bare(label(0)),
            protocol: bare(label(1)),
            service: request.wire(2, 4),
        },
        _ => Meaning::Nothing,
    }
}

/// Port and protocol are asked for with an underscore; others let it be missing too.
fn bare(label: &[u8]) -> &[u8] {
    label.strip_prefix(b"_").unwrap_or(label)
}

/// `1-2-3-4`, `2001-db8--1`
fn dashed(label: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(label).ok()?;
    let is_ipv4 = text.matches('-').count() == 3 && !text.contains("--");
    text.replace('-', if is_ipv4 { "." } else { ":" })
        .parse()
        .ok()
}

/// The address that a name below `in-addr.arpa` or `ip6.arpa` stands for.
pub fn reversed(request: &Request) -> Option<IpAddr> {
    const NIBBLES: usize = 32;
    let last = request.labels().checked_sub(2)?;
    match (request.label(last), request.label(last + 1), last) {
        (b"in-addr", b"arpa", 4) => {
            let mut octets = [0; 4];
            for (index, octet) in octets.iter_mut().enumerate() {
                *octet = std::str::from_utf8(request.label(3 - index))
                    .ok()?
                    .parse()
                    .ok()?;
            }
            Some(IpAddr::from(octets))
        }
        (b"ip6", b"arpa", NIBBLES) => {
            let mut address = 0;
            for index in (0..NIBBLES).rev() {
                let digit = std::str::from_utf8(request.label(index))
                    .ok()
                    .filter(|digit| digit.len() == 1)?;
                address = address << 4 | u128::from_str_radix(digit, 16).ok()?;
            }
            Some(IpAddr::from(address.to_be_bytes()))
        }
        _ => None,
    }
}
