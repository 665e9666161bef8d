//! What is sent on the link, without the Ethernet header: claims, gratuitous ARP and unsolicited
//! neighbor advertisements.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::election::{Claim, Fitness};

/// IEEE 802's first EtherType for local use.
pub const CLAIMS: u16 = 0x88b5;
const ARP: u16 = 0x0806;
const IPV6: u16 = 0x86dd;
const BROADCAST: [u8; 6] = [0xff; 6];
/// Tells claims from what others send under the EtherType. The last byte is the format's version.
const MAGIC: &[u8] = b"keelson\x01";
/// After unsigned claims, where earlier releases read no further: the same claims are sent signed
/// too.
const ALSO_SIGNED: &[u8] = b"signed";
/// The address in IPv6's form, the fitness and the rank.
const CLAIM_BYTES: usize = 16 + 1 + 8;
/// They fit into the smallest MTU that IPv6 allows.
const CLAIMS_PER_FRAME: usize = 50;
const FITNESSES: [Fitness; 3] = [Fitness::Unfit, Fitness::Reluctant, Fitness::Fit];

pub struct Frame {
    pub destination: [u8; 6],
    pub ether_type: u16,
    pub payload: Vec<u8>,
}

pub fn broadcast(payload: Vec<u8>) -> Frame {
    Frame {
        destination: BROADCAST,
        ether_type: CLAIMS,
        payload,
    }
}

/// Unsigned.
pub fn claims(claims: &[Claim]) -> impl Iterator<Item = Frame> {
    claims
        .chunks(CLAIMS_PER_FRAME)
        .map(|claims| broadcast([MAGIC, &encode(claims)].concat()))
}

/// What a machine that signs its claims sends besides, for machines that are not upgraded yet.
pub fn unsigned_copies(signed: &[Claim]) -> Vec<Frame> {
    let copies: Vec<Claim> = signed.iter().copied().map(for_earlier_releases).collect();
    claims(&copies)
        .map(|frame| broadcast([&frame.payload, ALSO_SIGNED].concat()))
        .collect()
}

/// A holder that signs never yields to a machine that does not, so such a machine must always find
/// itself the worse one.
pub fn for_earlier_releases(claim: Claim) -> Claim {
    let fitness = if claim.fitness == Fitness::Unfit {
        Fitness::Unfit
    } else {
        Fitness::Fit
    };
    Claim {
        fitness,
        rank: claim.rank | u64::MAX << 32,
        ..claim
    }
}

/// Unsigned claims, and whether they are copies of signed ones. None, for a payload of another
/// kind.
pub fn read_claims(payload: &[u8]) -> Option<(Vec<Claim>, bool)> {
    let (claims, rest) = decode(payload.strip_prefix(MAGIC)?)?;
    Some((claims, rest.starts_with(ALSO_SIGNED)))
}

/// At most 255. The count is sent because Ethernet pads short frames.
pub fn encode(claims: &[Claim]) -> Vec<u8> {
    let mut bytes = vec![claims.len() as u8];
    for claim in claims {
        let address = match claim.address {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        bytes.extend(address.octets());
        bytes.push(claim.fitness as u8);
        bytes.extend(claim.rank.to_be_bytes());
    }
    bytes
}

/// With what follows them.
pub fn decode(bytes: &[u8]) -> Option<(Vec<Claim>, &[u8])> {
    let (count, rest) = bytes.split_first()?;
    let (claims, rest) = rest.split_at_checked(usize::from(*count) * CLAIM_BYTES)?;
    let claims = claims
        .as_chunks::<CLAIM_BYTES>()
        .0
        .iter()
        .filter_map(|bytes| {
            Some(Claim {
                address: Ipv6Addr::from(*bytes.first_chunk::<16>()?).to_canonical(),
                fitness: *FITNESSES.get(usize::from(bytes[16]))?,
                rank: u64::from_be_bytes(*bytes.last_chunk()?),
            })
        });
    Some((claims.collect(), rest))
}

/// Makes the neighbours that have the address in their caches send to `mac` from now on.
pub fn announcement(address: IpAddr, mac: [u8; 6]) -> Frame {
    match address {
        IpAddr::V4(address) => gratuitous_arp(address, mac),
        IpAddr::V6(address) => neighbor_advertisement(address, mac),
    }
}

/// A request for one's own address (RFC 5227, section 2.3).
fn gratuitous_arp(address: Ipv4Addr, mac: [u8; 6]) -> Frame {
    const ETHERNET_IPV4_REQUEST: &[u8] = &[0, 1, 8, 0, 6, 4, 0, 1];
    let payload = [
        ETHERNET_IPV4_REQUEST,
        &mac,
        &address.octets(),
        &[0; 6],
        &address.octets(),
    ]
    .concat();
    Frame {
        destination: BROADCAST,
        ether_type: ARP,
        payload,
    }
}

/// To all nodes, with the flag Override (RFC 4861, sections 4.4 and 7.2.6).
fn neighbor_advertisement(address: Ipv6Addr, mac: [u8; 6]) -> Frame {
    const ICMPV6: u8 = 58;
    const HEADER: &[u8] = &[136, 0, 0, 0, 0x20, 0, 0, 0];
    const TARGET_LINK_LAYER_ADDRESS: &[u8] = &[2, 1];
    let addresses = [
        address.octets(),
        Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1).octets(),
    ]
    .concat();
    let mut message = [HEADER, &address.octets(), TARGET_LINK_LAYER_ADDRESS, &mac].concat();
    let length = message.len() as u8;
    let sum = checksum(&[&addresses[..], &[0, length, 0, ICMPV6], &message].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    let payload = [
        &[0x60, 0, 0, 0, 0, length, ICMPV6, 255][..],
        &addresses,
        &message,
    ]
    .concat();
    Frame {
        destination: [0x33, 0x33, 0, 0, 0, 1],
        ether_type: IPV6,
        payload,
    }
}

/// RFC 1071, for an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.as_chunks().0.iter().copied().map(u16::from_be_bytes);
    !words.fold(0u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

        #[test]
        fn claims_are_read_as_they_were_sent(sent in prop::collection::vec((any::<IpAddr>(), 0..3usize, any::<u64>()), 0..120)) {
            let claim = |(address, fitness, rank): (IpAddr, usize, u64)| {
                Claim { address: address.to_canonical(), fitness: FITNESSES[fitness], rank }
            };
            let sent: Vec<Claim> = sent.into_iter().map(claim).collect();
            let padded: Vec<Vec<u8>> = claims(&sent).map(|frame| [frame.payload, vec![0; 46]].concat()).collect();
            let read: Vec<_> = padded.iter().filter_map(|payload| read_claims(payload)).collect();
            prop_assert!(read.iter().all(|(_, is_copy)| !is_copy));
            prop_assert!(unsigned_copies(&sent).iter().all(|frame| read_claims(&frame.payload).is_some_and(|read| read.1)));
            prop_assert_eq!(read.into_iter().flat_map(|(claims, _)| claims).collect::<Vec<_>>(), sent);
        }

        #[test]
        fn any_payload_is_read_or_ignored(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert_eq!(read_claims(&bytes), None);
            let (claims, _) = read_claims(&[MAGIC, &bytes].concat()).unwrap_or_default();
            prop_assert!(claims.len() <= bytes.len() / CLAIM_BYTES);
        }
    }
}
