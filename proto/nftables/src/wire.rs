//! Netlink messages of nfnetlink's nf_tables subsystem, byte by byte.

pub const SUBSYSTEM: u16 = 10;

pub const FLAG_REQUEST: u16 = 0x1;
pub const FLAG_ACK: u16 = 0x4;
pub const FLAG_DUMP: u16 = 0x300;
/// The response flag that marks a dump as interrupted, so that it is not a consistent snapshot.
pub const FLAG_INTERRUPTED: u16 = 0x10;
const FLAG_CAPPED: u16 = 0x100;
const FLAG_EXPLAINED: u16 = 0x200;

pub const NESTED: u16 = 0x8000;
const HEADER: usize = 16;
const GENERIC_HEADER: usize = 4;
pub const TYPE_ERROR: u16 = 2;
pub const TYPE_DONE: u16 = 3;

/// Attributes of one message, or of one nested attribute. One attribute holds less than 64 KiB.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes(Vec<u8>);

impl Attributes {
    pub fn bytes(mut self, kind: u16, value: &[u8]) -> Self {
        debug_assert!(
            value.len() + 4 <= u16::MAX as usize,
            "an attribute's length is 16 bits"
        );
        self.0.extend(((value.len() + 4) as u16).to_ne_bytes());
        self.0.extend(kind.to_ne_bytes());
        self.0.extend(value);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    pub fn text(self, kind: u16, value: &str) -> Self {
        let mut bytes = value.as_bytes().to_vec();
        bytes.push(0);
        self.bytes(kind, &bytes)
    }

    /// nf_tables numbers are big-endian.
    pub fn number(self, kind: u16, value: u32) -> Self {
        self.bytes(kind, &value.to_be_bytes())
    }

    pub fn long(self, kind: u16, value: u64) -> Self {
        self.bytes(kind, &value.to_be_bytes())
    }

    pub fn nested(self, kind: u16, value: Attributes) -> Self {
        self.bytes(kind | NESTED, &value.0)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn as_slice(&self) -> &[u8] {
        &self.0
    }
}

/// What stands before the attributes of a message.
#[derive(Clone, Copy, Debug)]
pub struct Header {
    pub kind: u16,
    pub flags: u16,
    pub sequence: u32,
    pub family: u8,
    pub resource: u16,
}

pub fn write(buffer: &mut Vec<u8>, header: Header, attributes: &Attributes) {
    let length = (HEADER + GENERIC_HEADER + attributes.0.len()) as u32;
    buffer.extend(length.to_ne_bytes());
    buffer.extend(header.kind.to_ne_bytes());
    buffer.extend(header.flags.to_ne_bytes());
    buffer.extend(header.sequence.to_ne_bytes());
    buffer.extend(0u32.to_ne_bytes());
    buffer.extend([header.family, 0]);
    buffer.extend(header.resource.to_ne_bytes());
    buffer.extend(&attributes.0);
}

/// A message as it was received.
pub struct Received<'a> {
    pub kind: u16,
    pub flags: u16,
    pub sequence: u32,
    /// Whose request this is about.
    pub port: u32,
    pub payload: &'a [u8],
}

impl<'a> Received<'a> {
    /// The error number of an error message; 0 is an acknowledgement.
    pub fn error(&self) -> i32 {
        self.payload
            .first_chunk::<4>()
            .map_or(libc::EBADMSG, |code| {
                i32::from_ne_bytes(*code).saturating_neg()
            })
    }

    /// The kernel's own words on an error, where it has some.
    pub fn explanation(&self) -> String {
        const TEXT: u16 = 1;
        if self.flags & FLAG_EXPLAINED == 0 {
            return String::new();
        }
        let original = self
            .payload
            .get(4..)
            .and_then(|rest| rest.first_chunk::<4>());
        let echoed = match original {
            Some(length) if self.flags & FLAG_CAPPED == 0 => u32::from_ne_bytes(*length) as usize,
            _ => HEADER,
        };
        let attributes = self
            .payload
            .get(4 + echoed.next_multiple_of(4)..)
            .unwrap_or_default();
        attribute(attributes, TEXT).map(text).unwrap_or_default()
    }

    /// The attributes of a message of nf_tables.
    pub fn attributes(&self) -> &'a [u8] {
        self.payload.get(GENERIC_HEADER..).unwrap_or_default()
    }
}

pub fn messages(datagram: &[u8]) -> impl Iterator<Item = Received<'_>> {
    let mut rest = datagram;
    std::iter::from_fn(move || {
        let header = rest.first_chunk::<HEADER>()?;
        let number = |at: usize| {
            u32::from_ne_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]])
        };
        let length = number(0) as usize;
        let message = Received {
            kind: u16::from_ne_bytes([header[4], header[5]]),
            flags: u16::from_ne_bytes([header[6], header[7]]),
            sequence: number(8),
            port: number(12),
            payload: rest.get(HEADER..length)?,
        };
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(message)
    })
}

/// The attributes in `bytes`, in order, by their kinds.
pub fn attributes(bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        let header = rest.first_chunk::<4>()?;
        let length = u16::from_ne_bytes([header[0], header[1]]) as usize;
        let kind = u16::from_ne_bytes([header[2], header[3]]) & !NESTED;
        let value = rest.get(4..length)?;
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, value))
    })
}

pub fn attribute(bytes: &[u8], wanted: u16) -> Option<&[u8]> {
    attributes(bytes)
        .find(|(kind, _)| *kind == wanted)
        .map(|(_, value)| value)
}

/// A text attribute without its end mark.
pub fn text(bytes: &[u8]) -> String {
    let end = bytes
        .iter()
        .position(|byte| *byte == 0)
        .unwrap_or(bytes.len());
    String::from_utf8_lossy(&bytes[..end]).into_owned()
}

/// A big-endian number; 0 where there is none.
pub fn number(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .take(8)
        .fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// A comment in the form in which `nft` keeps it: kind, length, text, 0.
pub fn comment_data(kind: u8, text: &str) -> Vec<u8> {
    let end = text.floor_char_boundary(127);
    let mut data = vec![kind, (end + 1) as u8];
    data.extend(&text.as_bytes()[..end]);
    data.push(0);
    data
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_aligned_and_found_again() {
        let attributes = Attributes::default()
            .text(1, "ab")
            .number(2, 7)
            .nested(3, Attributes::default().text(1, "x"));
        assert_eq!(attributes.0.len() % 4, 0);
        assert_eq!(attribute(&attributes.0, 1), Some(&b"ab\0"[..]));
        assert_eq!(attribute(&attributes.0, 2).map(number), Some(7));
        assert_eq!(
            attribute(attribute(&attributes.0, 3).expect("nested"), 1).map(text),
            Some("x".to_owned())
        );
        assert_eq!(attribute(&attributes.0, 9), None);
        assert_eq!(attribute(&attributes.0[..3], 1), None);
    }

    #[test]
    fn a_cut_datagram_ends_the_walk() {
        let mut buffer = Vec::new();
        for sequence in 1..=3 {
            let header = Header {
                kind: 1,
                flags: 0,
                sequence,
                family: 2,
                resource: 0,
            };
            write(&mut buffer, header, &Attributes::default().text(1, "t"));
        }
        assert_eq!(
            messages(&buffer)
                .map(|message| message.sequence)
                .collect::<Vec<_>>(),
            [1, 2, 3]
        );
        assert_eq!(messages(&buffer[..buffer.len() - 1]).count(), 2);
    }

    #[test]
    fn comments_are_cut_between_characters() {
        let data = comment_data(0, &"ä".repeat(100));
        assert_eq!(
            (data.len(), data[1], data.last()),
            (2 + 126 + 1, 127, Some(&0))
        );
    }
}
