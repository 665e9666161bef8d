//! What a client asks: the one query of its packet, in a form in which parts of its name are looked
//! up without a copy.

use hickory_proto::op::{
    Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode,
};
use hickory_proto::rr::{DNSClass, Name, RecordType};
use hickory_proto::serialize::binary::BinDecodable as _;

/// The labels of the longest name, each of one letter.
const MAX_LABELS: usize = 127;
/// Records in a section of a query's packet: EDNS and a signature are all that clients send.
const MAX_RECORDS: u16 = 2;
/// What follows the name in a key: the type, and the flags that change a response.
const KEY_END: usize = 3;
/// What a datagram may carry without being cut into fragments on its way.
const DATAGRAM: u16 = 1232;

/// Why there is no query in a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// Nobody waits for a response to this, or nobody could tell to whom it belongs.
    Silence,
    Code(ResponseCode),
}

const MALFORMED: Unreadable = Unreadable::Code(ResponseCode::FormErr);

#[derive(Clone)]
pub struct Request {
    pub header: Metadata,
    /// As the client wrote it.
    pub query: Query,
    /// What the client said about itself (RFC 6891).
    pub edns: Option<Edns>,
    /// The labels in lower case, each with its length before it, and [`KEY_END`].
    key: Vec<u8>,
    /// Where each label begins in the key, and where the last one ends.
    starts: [u8; MAX_LABELS + 1],
    labels: usize,
}

impl Request {
    pub fn read(packet: &[u8]) -> Result<Request, Unreadable> {
        let Header { metadata, counts } =
            Header::from_bytes(packet).map_err(|_| Unreadable::Silence)?;
        if metadata.message_type == MessageType::Response {
            return Err(Unreadable::Silence);
        }
        if metadata.op_code != OpCode::Query {
            return Err(Unreadable::Code(ResponseCode::NotImp));
        }
        if counts.queries != 1
            || counts
                .answers
                .max(counts.authorities)
                .max(counts.additionals)
                > MAX_RECORDS
        {
            return Err(MALFORMED);
        }
        let mut message = Message::from_vec(packet).map_err(|_| MALFORMED)?;
        let query = message.queries.pop().ok_or(MALFORMED)?;
        if query.query_class != DNSClass::IN && message.version() == 0 {
            return Err(Unreadable::Code(ResponseCode::Refused));
        }
        Ok(Request::new(metadata, query, message.edns))
    }

    fn new(header: Metadata, query: Query, edns: Option<Edns>) -> Request {
        let mut key = Vec::with_capacity(query.name.len() + KEY_END);
        let mut starts = [0; MAX_LABELS + 1];
        let mut labels = 0;
        for (label, end) in query.name.iter().zip(&mut starts[1..]) {
            key.push(label.len() as u8);
            key.extend(label.iter().map(u8::to_ascii_lowercase));
            *end = key.len() as u8;
            labels += 1;
        }
        key.extend(u16::from(query.query_type).to_be_bytes());
        let mut request = Request {
            header,
            query,
            edns,
            key,
            starts,
            labels,
        };
        let flags = [
            header.authentic_data,
            header.checking_disabled,
            request.is_dnssec_ok(),
        ];
        request.key.push(
            flags
                .into_iter()
                .fold(0, |all, flag| all << 1 | u8::from(flag)),
        );
        request
    }

    /// The same query about another name.
    pub fn about(&self, name: Name) -> Request {
        Request::new(
            self.header,
            Query::query(name, self.kind()),
            self.edns.clone(),
        )
    }

    /// Which records are wanted.
    pub fn kind(&self) -> RecordType {
        self.query.query_type
    }

    pub fn is_dnssec_ok(&self) -> bool {
        self.edns
            .as_ref()
            .is_some_and(|edns| edns.flags().dnssec_ok)
    }

    /// What this server says about itself, to the client or on its behalf. Nothing if the client
    /// speaks no EDNS: there are old ones that take offence.
    pub fn own_edns(&self) -> Option<Edns> {
        self.edns.as_ref().map(|_| {
            let mut edns = Edns::new();
            edns.set_max_payload(DATAGRAM)
                .set_dnssec_ok(self.is_dnssec_ok());
            edns
        })
    }

    /// The same for all who get the same response.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// How many labels the name has.
    pub fn labels(&self) -> usize {
        self.labels
    }

    /// A label in lower case, counted from the left.
    pub fn label(&self, index: usize) -> &[u8] {
        self.wire(index, index + 1).get(1..).unwrap_or_default()
    }

    /// The labels from one to another, in lower case and each with its length before it.
    pub fn wire(&self, from: usize, to: usize) -> &[u8] {
        &self.key[usize::from(self.starts[from])..usize::from(self.starts[to])]
    }

    /// How many labels come before a domain; None for names elsewhere.
    pub fn labels_before(&self, domain: &Name) -> Option<usize> {
        let before = self.labels.checked_sub(domain.iter().len())?;
        let is_same =
            |(label, index): (&[u8], usize)| label.eq_ignore_ascii_case(self.label(index));
        domain.iter().zip(before..).all(is_same).then_some(before)
    }

    /// The whole name in lower case.
    pub fn name(&self) -> Name {
        self.query.name.to_lowercase()
    }

    /// The largest datagram that the client takes.
    pub fn datagram(&self) -> usize {
        usize::from(
            self.edns
                .as_ref()
                .map_or(512, |edns| edns.max_payload().clamp(512, 4096)),
        )
    }
}
