//! A response, encoded once: what follows the question section, as every client gets it.
//!
//! The names in it point into the question section, which each client gets back as it wrote it. So
//! the same bytes serve all who ask the same, whatever the case of their letters.

use hickory_proto::ProtoError;
use hickory_proto::op::{Header, HeaderCounts, Metadata, ResponseCode};
use hickory_proto::serialize::binary::{BinDecodable as _, BinEncodable as _, BinEncoder};

use super::request::Request;

/// Bytes before the question section.
pub const HEADER: usize = 12;
/// No packet is longer.
pub const MAX_PACKET: usize = u16::MAX as usize;
/// The length of an EDNS record without options.
pub const OPT_LENGTH: usize = 11;

#[derive(Debug, Default)]
pub struct Response {
    pub code: ResponseCode,
    pub is_authoritative: bool,
    pub is_authentic: bool,
    /// True if the server that sent the response truncated it.
    pub is_truncated: bool,
    /// Answers, authorities and additional records, with those for which no packet has room.
    pub counts: [usize; 3],
    pub body: Box<[u8]>,
    /// One for each record of the body.
    pub marks: Box<[Mark]>,
    /// The length of each record if they are equal in rank; then nobody is always the first.
    pub turning: usize,
}

/// Where in the packet a record's time to live stands, and where it ends.
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    pub ttl_at: u16,
    pub end: u16,
}

/// Writes a response that has nothing but a code, to a packet of which only the header can be read.
pub fn refuse(packet: &[u8], code: ResponseCode, out: &mut Vec<u8>) -> Result<(), ProtoError> {
    out.clear();
    let mut metadata = Metadata::response_from_request(&Header::from_bytes(packet)?.metadata);
    metadata.response_code = code;
    Header {
        metadata,
        counts: HeaderCounts::default(),
    }
    .emit(&mut BinEncoder::new(out))
}

impl Response {
    /// No records, only a code.
    pub fn empty(code: ResponseCode) -> Response {
        Response {
            code,
            ..Response::default()
        }
    }

    pub fn has_records(&self) -> bool {
        self.counts[0] > 0
    }

    /// Bytes that it takes in memory, about.
    pub fn size(&self) -> usize {
        size_of::<Response>() + self.body.len() + size_of_val(&*self.marks)
    }

    /// Writes the packet for a client: of `limit` bytes at most, after `age` seconds in a cache. Of
    /// several addresses of equal rank the one whose `turn` it is comes first.
    pub fn write(
        &self,
        request: &Request,
        limit: usize,
        age: u32,
        turn: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), ProtoError> {
        let room = limit
            - if request.edns.is_some() {
                OPT_LENGTH
            } else {
                0
            };
        let fitting = &self.marks[..self
            .marks
            .partition_point(|mark| usize::from(mark.end) <= room)];
        out.clear();
        let mut encoder = BinEncoder::new(out);
        self.header(request, fitting.len()).emit(&mut encoder)?;
        request.query.emit(&mut encoder)?;
        let length = fitting
            .last()
            .map_or(0, |last| usize::from(last.end) - encoder.offset());
        let (before, after) = self
            .body
            .split_at(turn % self.marks.len().max(1) * self.turning);
        let after = &after[..after.len().min(length)];
        encoder.emit_vec(after)?;
        encoder.emit_vec(&before[..length - after.len()])?;
        if let Some(mut edns) = request.own_edns() {
            edns.set_rcode_high(self.code.high()).emit(&mut encoder)?;
        }
        for mark in fitting.iter().take_while(|_| age > 0) {
            if let Some(ttl) = out[usize::from(mark.ttl_at)..].first_chunk_mut() {
                *ttl = u32::from_be_bytes(*ttl).saturating_sub(age).to_be_bytes();
            }
        }
        Ok(())
    }

    /// Returns the header for a packet that holds only the first `records` records.
    fn header(&self, request: &Request, records: usize) -> Header {
        let mut left = records;
        let [answers, authorities, additionals] = self.counts.map(|all| {
            let taken = all.min(left);
            left -= taken;
            taken as u16
        });
        let mut metadata = Metadata::response_from_request(&request.header);
        metadata.response_code = self.code;
        metadata.recursion_available = true;
        metadata.authoritative = self.is_authoritative;
        metadata.authentic_data = self.is_authentic;
        // Additional records are optional, so the client need not ask again for them.
        metadata.truncation = self.is_truncated || records < self.counts[0] + self.counts[1];
        let additionals = additionals + u16::from(request.edns.is_some());
        Header {
            metadata,
            counts: HeaderCounts {
                queries: 1,
                answers,
                authorities,
                additionals,
            },
        }
    }
}
