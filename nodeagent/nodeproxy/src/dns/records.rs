//! From records to a response that is encoded once.

use std::net::IpAddr;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, RData, Record};
use hickory_proto::serialize::binary::{
    BinDecodable as _, BinDecoder, BinEncodable as _, BinEncoder,
};

use super::request::Request;
use super::response::{HEADER, MAX_PACKET, Mark, OPT_LENGTH, Response};

/// The library's encoder points to earlier names only for its first 120, after which a third as
/// many addresses would fit into a packet. So each encoder writes this many records, of three names
/// at most.
const OF_ONE_ENCODER: usize = 32;
const TYPE_AND_CLASS: usize = 4;

#[derive(Default)]
pub struct Records {
    pub answers: Vec<Record>,
    pub authorities: Vec<Record>,
    pub additionals: Vec<Record>,
}

impl Records {
    /// Records of the name that was asked for.
    pub fn answers_to(
        request: &Request,
        ttl: u32,
        data: impl IntoIterator<Item = RData>,
    ) -> Records {
        let name = request.name();
        let answers = data
            .into_iter()
            .map(|data| Record::from_rdata(name.clone(), ttl, data))
            .collect();
        Records {
            answers,
            ..Records::default()
        }
    }

    /// An authoritative response without an error, of as many records as the longest packet has
    /// room for.
    pub fn encode(&self, request: &Request) -> Response {
        let sections = [&self.answers, &self.authorities, &self.additionals];
        let all: Vec<&Record> = sections.into_iter().flatten().collect();
        let name = request.name();
        // The root's label is the one byte that a name's text lacks.
        let before = HEADER + request.wire(0, request.labels()).len() + 1 + TYPE_AND_CLASS;
        let mut packet = vec![0; before];
        let mut marks = Vec::with_capacity(all.len());
        for records in all.chunks(OF_ONE_ENCODER) {
            if append(&mut packet, &name, records, &mut marks).is_none() {
                break;
            }
        }
        let end = marks.last().map_or(before, |last| usize::from(last.end));
        Response {
            is_authoritative: true,
            counts: sections.map(Vec::len),
            body: packet[before..end].into(),
            marks: marks.into(),
            ..Response::empty(ResponseCode::NoError)
        }
    }
}

/// Writes records whose names may point to the one that was asked for. None when one has no room.
fn append(
    packet: &mut Vec<u8>,
    asked: &Name,
    records: &[&Record],
    marks: &mut Vec<Mark>,
) -> Option<()> {
    let end = packet.len();
    let mut encoder = BinEncoder::with_offset(packet, HEADER as u32);
    encoder.set_max_size((MAX_PACKET - OPT_LENGTH) as u16);
    asked.emit(&mut encoder).ok()?;
    encoder.set_offset(end);
    for record in records {
        let begin = encoder.offset();
        record.emit(&mut encoder).ok()?;
        let mut written =
            BinDecoder::new(encoder.slice_of(0, encoder.offset())).clone(begin as u16);
        Name::read(&mut written).ok()?;
        marks.push(Mark {
            ttl_at: (written.index() + TYPE_AND_CLASS) as u16,
            end: encoder.offset() as u16,
        });
    }
    Some(())
}

/// Addresses of one family for the name that was asked for.
pub fn of_addresses(request: &Request, addresses: &[IpAddr], ttl: u32) -> Response {
    let mut response =
        Records::answers_to(request, ttl, addresses.iter().copied().map(RData::from))
            .encode(request);
    if response.marks.len() > 1 {
        response.turning = response.body.len() / response.marks.len();
    }
    response
}
