//! Changes that take effect together or not at all.

use crate::wire::{self, Attributes, FLAG_ACK, FLAG_REQUEST, Header, SUBSYSTEM};
use crate::{Chain, Element, Rule, Set, Table};

const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
pub const NEW_TABLE: u16 = 0;
const DELETE_TABLE: u16 = 2;
pub const NEW_CHAIN: u16 = 3;
const DELETE_CHAIN: u16 = 5;
pub const NEW_RULE: u16 = 6;
pub const DELETE_RULE: u16 = 8;
const NEW_SET: u16 = 9;
const DELETE_SET: u16 = 11;
const NEW_ELEMENTS: u16 = 12;
const DELETE_ELEMENTS: u16 = 14;

pub const FLAG_CREATE: u16 = 0x400;
pub const FLAG_APPEND: u16 = 0x800;

/// Elements of one message: an attribute ends at 64 KiB, and one element is far below 1 KiB.
const ELEMENTS_LENGTH: usize = 60 * 1024;

struct Message {
    kind: u16,
    family: u8,
    flags: u16,
    attributes: Attributes,
}

/// What is added is no error where it is there already; what is deleted must be there.
#[derive(Default)]
pub struct Batch {
    messages: Vec<Message>,
    sets: u32,
}

impl Batch {
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// A message by its numbers.
    pub fn push(&mut self, kind: u16, family: u8, flags: u16, attributes: Attributes) {
        self.messages.push(Message {
            kind,
            family,
            flags,
            attributes,
        });
    }

    fn on(&mut self, table: &Table, kind: u16, flags: u16, attributes: Attributes) {
        self.push(kind, table.family.number(), flags, attributes);
    }

    pub fn add_table(&mut self, table: &Table) {
        self.on(
            table,
            NEW_TABLE,
            FLAG_CREATE,
            Attributes::default().text(1, &table.name),
        );
    }

    /// The table with all that is in it.
    pub fn delete_table(&mut self, table: &Table) {
        self.on(
            table,
            DELETE_TABLE,
            0,
            Attributes::default().text(1, &table.name),
        );
    }

    /// Leaves no table behind, whether there was one or not.
    pub fn clear_table(&mut self, table: &Table) {
        self.add_table(table);
        self.delete_table(table);
    }

    pub fn add_chain(&mut self, table: &Table, chain: &Chain) {
        self.on(table, NEW_CHAIN, FLAG_CREATE, chain.attributes(table));
    }

    /// Nothing may lead to the chain any more.
    pub fn delete_chain(&mut self, table: &Table, chain: &str) {
        self.on(
            table,
            DELETE_CHAIN,
            0,
            Attributes::default().text(1, &table.name).text(3, chain),
        );
    }

    /// Deletes the chain's rules.
    pub fn flush_chain(&mut self, table: &Table, chain: &str) {
        self.on(
            table,
            DELETE_RULE,
            0,
            Attributes::default().text(1, &table.name).text(2, chain),
        );
    }

    /// At the end of the chain.
    pub fn add_rule(&mut self, table: &Table, chain: &str, rule: &Rule) {
        let location = Attributes::default().text(1, &table.name).text(2, chain);
        self.on(
            table,
            NEW_RULE,
            FLAG_CREATE | FLAG_APPEND,
            rule.attributes(location, table.family),
        );
    }

    /// At the beginning of the chain.
    pub fn insert_rule(&mut self, table: &Table, chain: &str, rule: &Rule) {
        let location = Attributes::default().text(1, &table.name).text(2, chain);
        self.on(
            table,
            NEW_RULE,
            FLAG_CREATE,
            rule.attributes(location, table.family),
        );
    }

    /// Deletes a rule by the handle that [`dump::rules`](crate::dump::rules) reports.
    pub fn delete_rule(&mut self, table: &Table, chain: &str, handle: u64) {
        let rule = Attributes::default()
            .text(1, &table.name)
            .text(2, chain)
            .long(3, handle);
        self.on(table, DELETE_RULE, 0, rule);
    }

    pub fn add_set(&mut self, table: &Table, set: &Set) {
        self.sets += 1;
        let attributes = set.attributes(table, self.sets);
        self.on(table, NEW_SET, FLAG_CREATE, attributes);
    }

    /// No rule may use the set any more.
    pub fn delete_set(&mut self, table: &Table, set: &str) {
        self.on(
            table,
            DELETE_SET,
            0,
            Attributes::default().text(1, &table.name).text(2, set),
        );
    }

    /// Deletes all elements.
    pub fn flush_set(&mut self, table: &Table, set: &str) {
        self.on(
            table,
            DELETE_ELEMENTS,
            0,
            Attributes::default().text(1, &table.name).text(2, set),
        );
    }

    /// A key that is there with another value is an error: delete it first, in the same batch.
    pub fn add_elements(
        &mut self,
        table: &Table,
        set: &Set,
        elements: impl IntoIterator<Item = Element>,
    ) {
        self.elements(table, set, elements, NEW_ELEMENTS, FLAG_CREATE);
    }

    pub fn delete_elements(
        &mut self,
        table: &Table,
        set: &Set,
        elements: impl IntoIterator<Item = Element>,
    ) {
        self.elements(table, set, elements, DELETE_ELEMENTS, 0);
    }

    fn elements(
        &mut self,
        table: &Table,
        set: &Set,
        elements: impl IntoIterator<Item = Element>,
        kind: u16,
        flags: u16,
    ) {
        let location = || {
            Attributes::default()
                .text(1, &table.name)
                .text(2, &set.name)
        };
        let mut list = Attributes::default();
        for element in elements {
            for entry in set.encode(&element) {
                if list.len() + entry.len() > ELEMENTS_LENGTH {
                    self.on(
                        table,
                        kind,
                        flags,
                        location().nested(3, std::mem::take(&mut list)),
                    );
                }
                list = list.nested(1, entry);
            }
        }
        if !list.is_empty() {
            self.on(table, kind, flags, location().nested(3, list));
        }
    }

    /// The datagram, whose first message has the number `first`, and the number of the one whose
    /// acknowledgement says that all went well.
    pub(crate) fn encode(&self, first: u32, generation: u32) -> (Vec<u8>, u32) {
        const GENERATION: u16 = 1;
        let bound = |kind, sequence| Header {
            kind,
            flags: FLAG_REQUEST,
            sequence,
            family: 0,
            resource: SUBSYSTEM.to_be(),
        };
        let begin = match generation {
            0 => Attributes::default(),
            _ => Attributes::default().number(GENERATION, generation),
        };
        let mut buffer = Vec::with_capacity(
            self.messages
                .iter()
                .map(|message| message.attributes.len() + 20)
                .sum(),
        );
        let mut sequence = first;
        wire::write(&mut buffer, bound(BATCH_BEGIN, sequence), &begin);
        let last = self.messages.len().saturating_sub(1);
        for (index, message) in self.messages.iter().enumerate() {
            sequence = sequence.wrapping_add(1);
            // Errors are always reported.
            let acknowledged = if index == last { FLAG_ACK } else { 0 };
            let header = Header {
                kind: SUBSYSTEM << 8 | message.kind,
                flags: message.flags | FLAG_REQUEST | acknowledged,
                sequence,
                family: message.family,
                resource: 0,
            };
            wire::write(&mut buffer, header, &message.attributes);
        }
        wire::write(
            &mut buffer,
            bound(BATCH_END, sequence.wrapping_add(1)),
            &Attributes::default(),
        );
        (buffer, sequence)
    }

    /// What a message was to do, by its index after the one that begins the batch.
    pub(crate) fn describe(&self, location: u32) -> String {
        let Some(message) = (location as usize)
            .checked_sub(1)
            .and_then(|index| self.messages.get(index))
        else {
            return "begin or end a batch".to_owned();
        };
        let name = |kind| {
            wire::attribute(message.attributes.as_slice(), kind)
                .map(wire::text)
                .unwrap_or_default()
        };
        let (verb, object) = match message.kind {
            NEW_TABLE => ("add", String::new()),
            DELETE_TABLE => ("delete", String::new()),
            NEW_CHAIN => ("add", format!("chain {} of ", name(3))),
            DELETE_CHAIN => ("delete", format!("chain {} of ", name(3))),
            NEW_RULE => ("add", format!("a rule to chain {} of ", name(2))),
            DELETE_RULE => ("delete", format!("rules of chain {} of ", name(2))),
            NEW_SET => ("add", format!("set {} of ", name(2))),
            DELETE_SET => ("delete", format!("set {} of ", name(2))),
            NEW_ELEMENTS => ("add", format!("elements to set {} of ", name(2))),
            DELETE_ELEMENTS => ("delete", format!("elements of set {} of ", name(2))),
            _ => ("change", String::new()),
        };
        format!("{verb} {object}table {}", name(1))
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::{DataType, Family};

    #[test]
    fn many_elements_are_many_messages() {
        let table = Table::new(Family::Ipv4, "t");
        let set = Set::new("s", &[DataType::Ipv4Address]);
        let mut batch = Batch::default();
        batch.add_elements(
            &table,
            &set,
            (0..10_000).map(|number| Element::new(Ipv4Addr::from_bits(number))),
        );
        assert!(batch.messages.len() > 1);
        assert!(
            batch
                .messages
                .iter()
                .all(|message| message.attributes.len() < 64 * 1024)
        );
        let (buffer, last) = batch.encode(1, 0);
        assert_eq!(wire::messages(&buffer).count() as u32, last + 1);
        assert_eq!(batch.describe(1), "add elements to set s of table t");
        assert_eq!(batch.describe(0), "begin or end a batch");
    }
}
