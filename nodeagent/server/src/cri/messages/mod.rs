//! The messages of CRI v1 that are read or written here, with the tags of `k8s.io/cri-api`'s
//! `api.proto`. Times are nanoseconds since the epoch. A message with a single value, such as
//! `UInt64Value`, is an optional number.

mod containers;
mod node;
mod sandboxes;
mod stats;

pub use containers::*;
pub use node::*;
pub use sandboxes::*;
pub use stats::*;

pub type Texts = std::collections::BTreeMap<String, String>;

/// A message whose only field, the first, is a message or a list of them.
pub fn enclosing<'a, M: prost::Message + 'a>(items: impl IntoIterator<Item = &'a M>) -> Vec<u8> {
    let mut encoded = Vec::new();
    items
        .into_iter()
        .for_each(|item| prost::encoding::message::encode(1, item, &mut encoded));
    encoded
}

pub fn nanoseconds(time: std::time::SystemTime) -> i64 {
    let since = time
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}
