//! Indexes of a cache: functions from an object to the values under which it is found.

use k8s_openapi::api::core::v1::Pod;

use super::held::{Held, typed};
use crate::Object;

/// Returns the values under which an index lists an object.
pub type IndexFunction<K> = fn(&K) -> Vec<String>;

/// A named index.
pub struct Index<K> {
    pub name: &'static str,
    pub function: IndexFunction<K>,
}

/// An [`IndexFunction`] for type-erased objects.
type AnyFunction = Box<dyn Fn(&Held) -> Vec<String> + Send + Sync>;

/// An index of a cache, which does not know its objects' type.
pub(super) struct AnyIndex {
    pub name: &'static str,
    pub function: AnyFunction,
}

impl<K: 'static> From<Index<K>> for AnyIndex {
    fn from(Index { name, function }: Index<K>) -> AnyIndex {
        AnyIndex {
            name,
            function: Box::new(move |object| function(typed(object))),
        }
    }
}

/// The name for an index by [`owner_uids`].
pub const OWNER: &str = "owner";
/// The name for an index by [`node_name`].
pub const NODE: &str = "node";

/// Indexes an object by the UID of its controlling owner.
pub fn controller_uid<K: Object>(object: &K) -> Vec<String> {
    let owners = object.metadata().owner_references.iter().flatten();
    owners
        .filter(|owner| owner.controller == Some(true))
        .map(|owner| owner.uid.clone())
        .collect()
}

/// Indexes a pod by the node that it is bound to, if any.
pub fn node_name(pod: &Pod) -> Vec<String> {
    pod.spec
        .iter()
        .filter_map(|spec| spec.node_name.clone())
        .filter(|node| !node.is_empty())
        .collect()
}
