//! Objects whose type only their readers know: what keeps, indexes and delivers them is compiled
//! once, and not for each kind.

use std::any::Any;
use std::sync::Arc;

use crate::{Cached, ObjectKey};

/// What the cache needs to know of an object whose type is erased.
pub(super) trait AnyObject: Any + Send + Sync {
    fn key(&self) -> ObjectKey;

    fn uid(&self) -> &str;

    fn resource_version(&self) -> &str;

    /// Returns the length of the JSON from which the object was decoded, which stands for its size
    /// in memory.
    fn json_bytes(&self) -> usize;
}

/// A decoded object. It has an `Arc` of its own, so that one downcast gives readers an `Arc` that
/// they can clone.
struct Decoded<K> {
    object: Arc<K>,
    json_bytes: usize,
}

impl<K: Cached> AnyObject for Decoded<K> {
    fn key(&self) -> ObjectKey {
        self.object.key()
    }

    fn uid(&self) -> &str {
        self.object.uid()
    }

    fn resource_version(&self) -> &str {
        self.object.resource_version()
    }

    fn json_bytes(&self) -> usize {
        self.json_bytes
    }
}

/// A cached object with its type erased.
pub(super) type Held = Arc<dyn AnyObject>;

/// Erases an object's type, so that the cache can hold it.
pub(super) fn hold<K: Cached>(object: K, json_bytes: usize) -> Held {
    Arc::new(Decoded {
        object: Arc::new(object),
        json_bytes,
    })
}

/// Downcasts a cached object to its type. Panics if it is not a `K`.
pub(super) fn typed<K: 'static>(held: &Held) -> &Arc<K> {
    let object: &dyn Any = &**held;
    &object
        .downcast_ref::<Decoded<K>>()
        .expect("a cache holds objects of one type")
        .object
}
