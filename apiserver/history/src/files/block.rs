//! A block of records. On disk: the length of its [`Head`] and the head's CRC-32 (little-endian),
//! the head, the index, the values.

use std::io;
use std::ops::RangeInclusive;

use bytes::Bytes;
use prost::Message;

use super::Keys;

/// The size at which a block is full, in bytes of records and values before compression. Revisions
/// of one object mostly lie close together, so zstd finds their common parts within a block, and no
/// deltas are needed.
const FULL: usize = 512 << 10;
/// No block is larger, so a head that says so is damaged.
const MAX_BLOCK_BYTES: usize = 64 << 20;
const COMPRESSION_LEVEL: i32 = 1;
/// The cluster's own components, by how their names begin. `Head::is_routine` is stored, and
/// depends on this list.
const COMPONENTS: [&str; 4] = [
    "system:kube-",
    "system:node:",
    "system:apiserver",
    "system:bootstrap:",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum Action {
    /// It is in a snapshot.
    Existed = 0,
    Created = 1,
    Updated = 2,
    Deleted = 3,
}

/// One revision of one key.
#[derive(Clone, PartialEq, Message)]
pub struct Record {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(int64, tag = "2")]
    pub revision: i64,
    #[prost(int64, tag = "3")]
    pub time: i64,
    #[prost(enumeration = "Action", tag = "4")]
    pub action: i32,
    /// Empty: unknown.
    #[prost(bytes = "bytes", tag = "5")]
    pub author: Bytes,
    /// The length of the value in bytes. 0 means that the object was deleted, or that the value was
    /// forgotten.
    #[prost(uint32, tag = "6")]
    pub length: u32,
    /// The author wrote another object, and this one changed with it.
    #[prost(bool, tag = "7")]
    pub is_side_effect: bool,
}

impl Record {
    /// Returns true if a person or a tool asked for the change, and not one of the cluster's
    /// components.
    fn is_deliberate(&self) -> bool {
        /// These fields of the author are decoded without a copy, since this runs for every record.
        #[derive(Message)]
        struct Writer {
            #[prost(bytes = "bytes", tag = "1")]
            user: Bytes,
            #[prost(bytes = "bytes", tag = "5")]
            subresource: Bytes,
        }
        let Ok(Writer { user, subresource }) = Writer::decode(self.author.clone()) else {
            return false;
        };
        let is_component = COMPONENTS
            .iter()
            .any(|prefix| user.starts_with(prefix.as_bytes()));
        !(user.is_empty() || is_component || self.is_side_effect || subresource == "status")
    }
}

/// A condition on records that a block's head can rule out, so that the block is not read.
pub struct Filter {
    pub times: RangeInclusive<i64>,
    pub is_deliberate_only: bool,
}

impl Filter {
    pub const ALL: Filter = Filter {
        times: i64::MIN..=i64::MAX,
        is_deliberate_only: false,
    };

    pub(super) fn matches(&self, record: &Record) -> bool {
        self.times.contains(&record.time) && (!self.is_deliberate_only || record.is_deliberate())
    }

    pub(super) fn may_match(&self, head: &Head) -> bool {
        let overlaps = head.earliest <= *self.times.end()
            && head.latest.is_none_or(|it| it >= *self.times.start());
        overlaps && !(self.is_deliberate_only && head.is_routine)
    }
}

/// Where a segment begins.
#[derive(Clone, Copy, PartialEq, Message, serde::Serialize, serde::Deserialize)]
pub struct Start {
    /// The ID of the store's cluster, which a restore changes.
    #[prost(uint64, tag = "1")]
    pub store: u64,
    /// The store revision of the snapshot.
    #[prost(int64, tag = "2")]
    pub revision: i64,
    #[prost(int64, tag = "3")]
    pub time: i64,
    /// Nothing is missing between this revision and the snapshot.
    #[prost(int64, tag = "4")]
    pub follows: i64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Head {
    /// With this block the segment is complete up to this revision and this time.
    #[prost(int64, tag = "1")]
    pub through: i64,
    #[prost(int64, tag = "2")]
    pub until: i64,
    /// The earliest time of its records.
    #[prost(int64, tag = "3")]
    pub earliest: i64,
    #[prost(uint32, tag = "4")]
    pub records: u32,
    #[prost(uint32, tag = "5")]
    pub index_bytes: u32,
    #[prost(uint32, tag = "6")]
    pub value_bytes: u32,
    /// The checksums of the index and of the values, as they are stored.
    #[prost(fixed32, tag = "7")]
    pub index_sum: u32,
    #[prost(fixed32, tag = "8")]
    pub value_sum: u32,
    /// Set only in the last block of a snapshot.
    #[prost(message, optional, tag = "9")]
    pub start: Option<Start>,
    /// The keys of its records are the names of namespaces that the segment lacks. They are no
    /// object's keys, so a release that does not know this field skips them.
    #[prost(bool, tag = "10")]
    pub is_left_out: bool,
    /// The latest time of its records. The blocks of earlier releases lack this field and the next,
    /// so every query reads them.
    #[prost(int64, optional, tag = "11")]
    pub latest: Option<i64>,
    /// None of its records is deliberate.
    #[prost(bool, tag = "12")]
    pub is_routine: bool,
}

/// A block that is being filled.
#[derive(Clone, Default)]
pub struct Draft {
    pub(super) head: Head,
    pub(super) index: Vec<u8>,
    pub(super) values: Vec<u8>,
}

impl Draft {
    pub fn push(&mut self, record: Record, value: &[u8]) {
        let head = &mut self.head;
        head.earliest = if head.records == 0 {
            record.time
        } else {
            head.earliest.min(record.time)
        };
        head.latest = head.latest.max(Some(record.time));
        head.is_routine = (head.records == 0 || head.is_routine) && !record.is_deliberate();
        head.records += 1;
        let record = Record {
            length: value.len() as u32,
            ..record
        };
        record
            .encode_length_delimited(&mut self.index)
            .expect("a vector grows");
        self.values.extend_from_slice(value);
    }

    pub fn is_full(&self) -> bool {
        self.index.len() + self.values.len() >= FULL
    }

    /// The block as it is stored, and its head.
    pub(super) fn encode(&self, keys: &Keys) -> io::Result<(Head, Vec<u8>)> {
        let mut compressor = zstd::bulk::Compressor::new(COMPRESSION_LEVEL)?;
        let index = compressor.compress(&self.index)?;
        let values = keys
            .encrypt(compressor.compress(&self.values)?)
            .ok_or_else(|| io::Error::other("no key"))?;
        let head = Head {
            index_bytes: index.len() as u32,
            value_bytes: values.len() as u32,
            index_sum: crc32fast::hash(&index),
            value_sum: crc32fast::hash(&values),
            ..self.head
        };
        let encoded = head.encode_to_vec();
        let [length, sum] = [encoded.len() as u32, crc32fast::hash(&encoded)].map(u32::to_le_bytes);
        Ok((
            head,
            [&length[..], &sum, &encoded, &index, &values].concat(),
        ))
    }
}

impl Head {
    /// No head with its prefix is longer.
    pub const MAX_BYTES: usize = 256;

    /// The head that `bytes` begin with, and its length. None: it is torn or damaged.
    pub fn read(bytes: &[u8]) -> Option<(Head, usize)> {
        let (length, rest) = bytes.split_first_chunk()?;
        let (sum, rest) = rest.split_first_chunk()?;
        let encoded = rest.get(..u32::from_le_bytes(*length) as usize)?;
        let head = Head::decode(encoded)
            .ok()
            .filter(|_| crc32fast::hash(encoded) == u32::from_le_bytes(*sum))?;
        // After a power loss a file may end in zeros, which are an empty head with the right
        // checksum.
        (head.index_bytes > 0 && head.body_bytes() <= MAX_BLOCK_BYTES as u64)
            .then_some((head, 8 + encoded.len()))
    }

    pub fn body_bytes(&self) -> u64 {
        u64::from(self.index_bytes) + u64::from(self.value_bytes)
    }
}

pub(super) fn decompress(compressed: &[u8]) -> io::Result<Bytes> {
    let size = zstd::zstd_safe::get_frame_content_size(compressed)
        .ok()
        .flatten();
    let size = size
        .filter(|size| *size <= MAX_BLOCK_BYTES as u64)
        .ok_or(io::ErrorKind::InvalidData)?;
    zstd::bulk::decompress(compressed, size as usize).map(Bytes::from)
}

/// Hands over each record of an index, with the offset of its value.
pub(super) fn each_record(mut index: Bytes, mut each: impl FnMut(Record, usize)) -> io::Result<()> {
    let mut offset = 0;
    while !index.is_empty() {
        let record = Record::decode_length_delimited(&mut index)?;
        let length = record.length as usize;
        each(record, offset);
        offset += length;
    }
    Ok(())
}
