//! Packets as they come: whatever is in them, there is a response or silence, and no response is
//! longer than it may be.
//!
//! Clients are played by another library than the one that the server is built on.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType;
use proptest::prelude::*;
use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord};

use super::records::of_addresses;
use super::request::{Request, Unreadable};
use super::response::{MAX_PACKET, Response, refuse};

/// A query as others write it. `size` is the largest datagram that the client takes, if it speaks
/// EDNS.
pub fn packet(name: &str, kind: RecordType, size: Option<u16>) -> Vec<u8> {
    let mut packet = Packet::new_query(7);
    packet.set_flags(PacketFlag::RECURSION_DESIRED);
    let name = Name::new(name).expect("a name");
    let kind = QTYPE::try_from(u16::from(kind)).expect("a type that the library knows");
    packet.questions.push(simple_dns::Question::new(
        name,
        kind,
        CLASS::IN.into(),
        false,
    ));
    *packet.opt_mut() = size.map(|udp_packet_size| OPT {
        opt_codes: vec![],
        udp_packet_size,
        version: 0,
        flags: 0,
    });
    packet.build_bytes_vec_compressed().expect("a packet")
}

/// A record's data as others read it.
pub fn data(record: &ResourceRecord<'_>) -> String {
    match &record.rdata {
        RData::A(data) => Ipv4Addr::from(data.address).to_string(),
        RData::AAAA(data) => Ipv6Addr::from(data.address).to_string(),
        RData::SRV(data) => format!(
            "{} {} {} {}.",
            data.priority, data.weight, data.port, data.target
        ),
        RData::CNAME(target) => format!("CNAME {}.", target.0),
        RData::SOA(data) => format!("SOA {}.", data.mname),
        RData::PTR(target) => format!("{}.", target.0),
        RData::NS(target) => format!("{}.", target.0),
        RData::TXT(data) => data
            .iter_raw()
            .map(|(text, _)| String::from_utf8_lossy(text))
            .collect(),
        other => format!("{other:?}"),
    }
}

fn written(response: &Response, packet: &[u8], turn: usize) -> Vec<u8> {
    let request = Request::read(packet).expect("a question");
    let mut out = Vec::new();
    response
        .write(&request, request.datagram(), 0, turn, &mut out)
        .expect("written");
    out
}

#[test]
fn a_long_response_is_cut_to_what_the_client_takes() {
    let addresses: Vec<IpAddr> = (0..100)
        .map(|last| IpAddr::from([10, 244, 0, last]))
        .collect();
    // 12 bytes of header, 20 of the question section, 11 of EDNS, 16 for each address.
    for (size, want, is_cut) in [
        (None, 30, true),
        (Some(1232), 74, true),
        (Some(4096), 100, false),
        (Some(100), 29, true),
    ] {
        let asked = packet("db.example.com", RecordType::A, size);
        let response = of_addresses(&Request::read(&asked).expect("a question"), &addresses, 5);
        let out = written(&response, &asked, 98);
        let response = Packet::parse(&out).expect("readable");
        assert!(out.len() <= size.map_or(512, |size| size.max(512)).into());
        assert_eq!(
            (
                response.answers.len(),
                response.has_flags(PacketFlag::TRUNCATION)
            ),
            (want, is_cut),
            "{size:?}"
        );
        assert_eq!(
            [0, 2].map(|index| data(&response.answers[index])),
            ["10.244.0.98", "10.244.0.0"]
        );
        assert_eq!(response.opt().is_some(), size.is_some());
    }
}

#[test]
fn the_longest_packet_is_filled_with_addresses_that_have_aged() {
    let addresses: Vec<IpAddr> = (0..10_000)
        .map(|number| Ipv4Addr::from(0x0af4_0000 + number).into())
        .collect();
    let request =
        Request::read(&packet("DB.example.com", RecordType::A, Some(1232))).expect("a question");
    let mut out = Vec::new();
    of_addresses(&request, &addresses, 5)
        .write(&request, MAX_PACKET, 2, 200, &mut out)
        .expect("written");
    let response = Packet::parse(&out).expect("readable");
    assert!(
        response.answers.len() > 4090 && response.has_flags(PacketFlag::TRUNCATION),
        "{}",
        response.answers.len()
    );
    assert!(
        response
            .answers
            .iter()
            .all(|record| record.ttl == 3 && record.name.to_string() == "DB.example.com")
    );
    assert_eq!(data(&response.answers[0]), "10.244.0.200");
}

#[test]
fn packets_without_a_question_are_refused_or_ignored() {
    let good = packet("www.example.com", RecordType::A, None);
    let with = |at: usize, value: u8| {
        let mut packet = good.clone();
        packet[at] = value;
        packet
    };
    let mut long = vec![0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for _ in 0..5 {
        long.push(60);
        long.extend_from_slice(&[b'a'; 60]);
    }
    long.extend_from_slice(&[0, 0, 1, 0, 1]);
    let malformed = (Unreadable::Code(ResponseCode::FormErr), RCODE::FormatError);
    let silence = (Unreadable::Silence, RCODE::NoError);
    let table = [
        (Vec::new(), silence),
        (good[..11].to_vec(), silence),
        (with(2, 0x81), silence),
        (
            with(2, 0x28),
            (
                Unreadable::Code(ResponseCode::NotImp),
                RCODE::NotImplemented,
            ),
        ),
        (with(5, 0), malformed),
        (with(5, 2), malformed),
        (with(12, 0xc0), malformed),
        (
            with(good.len() - 1, 3),
            (Unreadable::Code(ResponseCode::Refused), RCODE::Refused),
        ),
        (good[..good.len() - 1].to_vec(), malformed),
        (long, malformed),
    ];
    for (packet, (rejection, means)) in table {
        assert_eq!(Request::read(&packet).err(), Some(rejection), "{packet:?}");
        if let Unreadable::Code(code) = rejection {
            let mut out = Vec::new();
            refuse(&packet, code, &mut out).expect("written");
            let reply = Packet::parse(&out).expect("readable");
            assert_eq!((reply.rcode(), &out[..2]), (means, &packet[..2]));
        }
    }
}

proptest! {
    /// Anything that is taken for a query gets a response that others can read.
    #[test]
    fn any_bytes_get_a_readable_response(
        mut bytes in proptest::collection::vec(any::<u8>(), 0..600),
        looks_right in any::<bool>(),
        size in 0_usize..2000,
    ) {
        if looks_right && bytes.len() > 12 {
            let additional = bytes[11] & 1;
            bytes[2..12].copy_from_slice(&[1, 0, 0, 1, 0, 0, 0, 0, 0, additional]);
        }
        if let Ok(request) = Request::read(&bytes) {
            let addresses = vec![IpAddr::from([10, 0, 0, 1]); size % 50];
            let mut out = Vec::new();
            of_addresses(&request, &addresses, 5).write(&request, request.datagram(), 1, size, &mut out).expect("written");
            prop_assert!(out.len() <= request.datagram());
            prop_assert_eq!(&Message::from_vec(&out).expect("whole").queries[0], &request.query);
        }
    }

    /// What a well-kept library writes is read as it was meant.
    #[test]
    fn queries_are_read_as_they_were_written(
        labels in proptest::collection::vec("[a-zA-Z0-9_-]{1,20}", 0..10),
        kind in proptest::sample::select(vec![1_u16, 12, 16, 28, 33, 65, 255]).prop_map(RecordType::from),
        size in proptest::option::of(512_u16..),
    ) {
        let request = Request::read(&packet(&labels.join("."), kind, size)).expect("a question");
        prop_assert_eq!(request.name().iter().collect::<Vec<_>>().concat(), labels.concat().to_lowercase().into_bytes());
        prop_assert_eq!(request.kind(), kind);
        prop_assert_eq!(request.edns.as_ref().map(|edns| edns.max_payload()), size);
        prop_assert_eq!(request.labels(), labels.len());
        for (index, label) in labels.iter().enumerate() {
            prop_assert!(request.label(index).eq_ignore_ascii_case(label.as_bytes()));
        }
    }
}
