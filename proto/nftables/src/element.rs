//! What is in sets and maps.

use std::time::Duration;

use ipnet::IpNet;

use crate::wire;
use crate::{Data, Verdict};

/// What an element stands for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Value {
    #[default]
    Nothing,
    Verdict(Verdict),
    Data(Data),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Element {
    pub key: Data,
    /// The last value of a range.
    pub end: Option<Data>,
    pub value: Value,
    pub timeout: Option<Duration>,
    pub comment: String,
}

impl Element {
    pub fn new(key: impl Into<Data>) -> Element {
        Element {
            key: key.into(),
            ..Element::default()
        }
    }

    /// From one value to another, both included. Of a concatenation, each part has its own range.
    pub fn range(first: impl Into<Data>, last: impl Into<Data>) -> Element {
        Element {
            end: Some(last.into()),
            ..Element::new(first)
        }
    }

    pub fn network(network: IpNet) -> Element {
        Element::range(network.network(), network.broadcast())
    }

    pub fn to(mut self, data: impl Into<Data>) -> Element {
        self.value = Value::Data(data.into());
        self
    }

    pub fn verdict(mut self, verdict: Verdict) -> Element {
        self.value = Value::Verdict(verdict);
        self
    }

    pub fn timeout(mut self, timeout: Duration) -> Element {
        self.timeout = Some(timeout);
        self
    }

    /// Shown by `nft`; at most 127 bytes.
    pub fn comment(mut self, comment: &str) -> Element {
        self.comment = comment.to_owned();
        self
    }

    /// An element as the kernel tells it; none for what only ends a range.
    pub(crate) fn read(bytes: &[u8]) -> Option<Element> {
        let mut element = Element::default();
        for (kind, value) in wire::attributes(bytes) {
            match kind {
                1 => element.key = Data::bytes(wire::attribute(value, 1)?),
                2 => element.value = read_value(value)?,
                3 if wire::number(value) & 1 != 0 => return None,
                4 => element.timeout = Some(Duration::from_millis(wire::number(value))),
                6 => element.comment = value.get(2..).map(wire::text).unwrap_or_default(),
                10 => {
                    element.end = Some(Data::bytes(wire::attribute(value, 1)?))
                        .filter(|end| *end != element.key)
                }
                _ => {}
            }
        }
        Some(element)
    }
}

fn read_value(bytes: &[u8]) -> Option<Value> {
    match wire::attributes(bytes).next()? {
        (1, data) => Some(Value::Data(Data::bytes(data))),
        (2, verdict) => Verdict::read(verdict).map(Value::Verdict),
        _ => None,
    }
}
