//! How `nft` remembers the type of a key by an example (`typeof ip daddr . numgen random mod 2`).
//!
//! Entries are kind, length, value; a value is a number in the machine's order or more entries. The
//! numbers are `nft`'s.

use crate::data_type::DataType;

const CONCATENATION: u32 = 13;
const PAYLOAD: u32 = 7;
const META: u32 = 9;
const RANDOM: u32 = 23;

/// An entry for parts side by side.
pub fn of(kind: u8, parts: &[DataType]) -> Vec<u8> {
    let list = parts
        .iter()
        .enumerate()
        .flat_map(|(index, part)| entry(index as u8, &example(*part)))
        .collect::<Vec<_>>();
    match parts {
        [] => Vec::new(),
        [part] => entry(kind, &example(*part)),
        _ => entry(kind, &expression(CONCATENATION, &list)),
    }
}

fn example(part: DataType) -> Vec<u8> {
    // A header by its number, and a field of it.
    let payload =
        |header, field| expression(PAYLOAD, &[number(0, header), number(1, field)].concat());
    let meta = |key| expression(META, &number(0, key));
    match part {
        DataType::Ipv4Address => payload(12, 12),
        DataType::Ipv6Address => payload(13, 9),
        DataType::EtherAddress => payload(16, 1),
        DataType::Port => payload(11, 2),
        DataType::Protocol => meta(16),
        DataType::Mark => meta(3),
        DataType::Interface => meta(6),
        DataType::Random => {
            expression(RANDOM, &[number(0, 1), number(1, 2), number(2, 0)].concat())
        }
    }
}

fn expression(kind: u32, data: &[u8]) -> Vec<u8> {
    [number(0, kind), entry(1, data)].concat()
}

fn number(kind: u8, value: u32) -> Vec<u8> {
    entry(kind, &value.to_ne_bytes())
}

fn entry(kind: u8, value: &[u8]) -> Vec<u8> {
    let mut entry = vec![kind, value.len() as u8];
    entry.extend(value);
    entry
}
