//! Sets and maps.

use std::borrow::Cow;
use std::time::Duration;

use crate::data_type::{DataType, concatenated};
use crate::wire::{Attributes, comment_data};
use crate::{Data, Element, Table, Value, typeof_data};

/// A set; a map if its elements have a value.
#[derive(Clone, Debug)]
pub struct Set {
    pub name: Cow<'static, str>,
    key: Vec<DataType>,
    value: Mapped,
    interval: bool,
    dynamic: bool,
    timeout: Option<Duration>,
    size: u32,
    /// How often the kernel frees expired elements. By default it wakes for that once a second.
    pub(crate) collection: Option<Duration>,
    comment: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Mapped {
    Nothing,
    Verdict,
    Data(Vec<DataType>),
}

impl Set {
    pub fn new(name: impl Into<Cow<'static, str>>, key: &[DataType]) -> Set {
        Set {
            name: name.into(),
            key: key.to_vec(),
            value: Mapped::Nothing,
            interval: false,
            dynamic: false,
            timeout: None,
            size: 0,
            collection: None,
            comment: String::new(),
        }
    }

    /// A map from the key to data.
    pub fn to_data(mut self, value: &[DataType]) -> Set {
        self.value = Mapped::Data(value.to_vec());
        self
    }

    /// A map from the key to what becomes of the packet.
    pub fn to_verdicts(mut self) -> Set {
        self.value = Mapped::Verdict;
        self
    }

    /// Elements may be ranges and networks. Those of one set must not overlap.
    pub fn intervals(mut self) -> Set {
        self.interval = true;
        self
    }

    /// Elements may be forgotten after a time: `timeout` if they do not say which, never if that is
    /// zero.
    pub fn timeouts(mut self, timeout: Duration) -> Set {
        self.timeout = Some(timeout);
        self
    }

    /// Rules may add elements, at most `size`.
    pub fn dynamic(mut self, size: u32) -> Set {
        self.dynamic = true;
        self.size = size;
        self
    }

    /// Shown by `nft`; at most 127 bytes.
    pub fn comment(mut self, comment: &str) -> Set {
        self.comment = comment.to_owned();
        self
    }

    pub(crate) fn value_types(&self) -> &[DataType] {
        match &self.value {
            Mapped::Data(types) => types,
            _ => &[],
        }
    }

    pub(crate) fn attributes(&self, table: &Table, id: u32) -> Attributes {
        let (key_type, key_length) = concatenated(&self.key);
        let mut attributes = Attributes::default()
            .text(1, &table.name)
            .text(2, &self.name)
            .number(3, self.flags())
            .number(4, key_type)
            .number(5, key_length as u32);
        attributes = match &self.value {
            Mapped::Nothing => attributes,
            Mapped::Verdict => attributes.number(6, 0xffff_ff00).number(7, 16),
            Mapped::Data(types) => {
                let (kind, length) = concatenated(types);
                attributes.number(6, kind).number(7, length as u32)
            }
        };
        let mut description = Attributes::default();
        if self.size > 0 {
            description = description.number(1, self.size);
        }
        if self.is_concatenated_interval() {
            let parts = self.key.iter().fold(Attributes::default(), |list, part| {
                let length = part.number_and_length().1.next_multiple_of(4) as u32;
                list.nested(1, Attributes::default().number(1, length))
            });
            description = description.nested(2, parts);
        }
        if !description.is_empty() {
            attributes = attributes.nested(9, description);
        }
        attributes = attributes.number(10, id);
        if let Some(timeout) = self.timeout.filter(|timeout| !timeout.is_zero()) {
            attributes = attributes.long(11, timeout.as_millis() as u64);
        }
        if let Some(interval) = self.collection {
            attributes = attributes.number(12, interval.as_millis() as u32);
        }
        let user_data = self.user_data();
        if user_data.is_empty() {
            attributes
        } else {
            attributes.bytes(13, &user_data)
        }
    }

    fn flags(&self) -> u32 {
        let flags = [
            (0x4, self.interval),
            (0x8, self.value != Mapped::Nothing),
            (0x10, self.timeout.is_some()),
            (0x20, self.dynamic),
            (0x80, self.is_concatenated_interval()),
        ];
        flags
            .iter()
            .filter(|(_, set)| *set)
            .map(|(flag, _)| flag)
            .sum()
    }

    pub(crate) fn user_data(&self) -> Vec<u8> {
        let mut data = Vec::new();
        // `nft` wants to know the order of a lone value's bytes.
        for (kind, types) in [(0, self.key.as_slice()), (1, self.value_types())] {
            if let [lone] = types {
                let order: u32 = if lone.is_host_endian() { 1 } else { 2 };
                data.extend([kind, 4]);
                data.extend(order.to_ne_bytes());
            }
        }
        // `nft` has no name for the type of a random number and wants an example.
        if self.key.contains(&DataType::Random) {
            data.extend(typeof_data::of(3, &self.key));
            data.extend(typeof_data::of(4, self.value_types()));
        }
        if !self.comment.is_empty() {
            data.extend(comment_data(7, &self.comment));
        }
        data
    }

    fn is_concatenated_interval(&self) -> bool {
        self.interval && self.key.len() > 1
    }

    /// An element as the kernel's message has it. A range in a set of single values is two entries
    /// there.
    pub(crate) fn encode(&self, element: &Element) -> Vec<Attributes> {
        const KEY: u16 = 1;
        const KEY_END: u16 = 10;
        let length = concatenated(&self.key).1;
        let key = |kind, data: &[u8]| {
            Attributes::default().nested(kind, Attributes::default().bytes(1, data))
        };
        let first = cut(&element.key, length);
        let mut entry = key(KEY, first);
        let mut closing = None;
        if self.interval {
            let last = cut(element.end.as_ref().unwrap_or(&element.key), length);
            if self.is_concatenated_interval() {
                entry = entry.nested(KEY_END, Attributes::default().bytes(1, last));
            } else {
                closing = successor(last).map(|after| key(KEY, &after).number(3, 1));
            }
        }
        entry = match &element.value {
            Value::Nothing => entry,
            Value::Verdict(verdict) => {
                entry.nested(2, Attributes::default().nested(2, verdict.attributes()))
            }
            Value::Data(data) => {
                let data = cut(data, concatenated(self.value_types()).1);
                entry.nested(2, Attributes::default().bytes(1, data))
            }
        };
        if let Some(timeout) = element.timeout {
            entry = entry.long(4, timeout.as_millis() as u64);
        }
        if !element.comment.is_empty() {
            entry = entry.bytes(6, &comment_data(0, &element.comment));
        }
        [Some(entry), closing].into_iter().flatten().collect()
    }
}

fn cut(data: &Data, length: usize) -> &[u8] {
    let bytes = data.as_bytes();
    bytes.get(..length).unwrap_or(bytes)
}

/// The next value after `bytes`; none after the last of all.
fn successor(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut next = bytes.to_vec();
    for byte in next.iter_mut().rev() {
        *byte = byte.wrapping_add(1);
        if *byte != 0 {
            return Some(next);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::Verdict;

    #[test]
    fn a_value_has_a_successor_but_the_last() {
        assert_eq!(successor(&[10, 0, 0, 255]), Some(vec![10, 0, 1, 0]));
        assert_eq!(successor(&[255, 255]), None);
    }

    #[test]
    fn elements_are_read_as_they_were_written() {
        let ports = Set::new("ports", &[DataType::Ipv4Address, DataType::Port]).to_verdicts();
        let element = Element::new((Ipv4Addr::LOCALHOST, 80u16))
            .verdict(Verdict::goto("x"))
            .comment("why");
        let written = ports.encode(&element);
        assert_eq!(Element::read(written[0].as_slice()), Some(element));
    }
}
