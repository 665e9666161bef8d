//! Roles and bindings decide (upstream's RBAC mode).
//!
//! What is in the watch cache is compiled to an [`Index`] by subject, when somebody asks after a
//! change; objects that did not change are not read again. A question then looks at the bindings of
//! the user and of its groups only.

mod binding;
mod index;

use std::sync::Arc;

use apiserver_cache::{Cache, Snapshot};
use apiserver_registry::user::User;
use apiserver_registry::{Kind, Registry};
use arc_swap::ArcSwap;
use index::{Index, Objects};
use parking_lot::Mutex;

use super::{Authorizer, Decision, GROUP, Rights};
use crate::request_info::Attributes;

/// The four RBAC resources, in the order that [`Objects::read`] expects.
const RESOURCES: [&str; 4] = [
    "clusterroles",
    "roles",
    "clusterrolebindings",
    "rolebindings",
];

/// The RBAC authorizer, which decides by the roles and bindings in the watch cache.
pub(super) struct Rbac {
    cache: Arc<Cache>,
    kinds: [Arc<Kind>; 4],
    current: ArcSwap<State>,
    /// Is locked while the index is rebuilt.
    objects: Mutex<Objects>,
}

/// An index, and the cache snapshots from which it was built.
#[derive(Default)]
struct State {
    snapshots: [Arc<Snapshot>; 4],
    index: Index,
}

impl State {
    fn is_built_from(&self, snapshots: &[Arc<Snapshot>; 4]) -> bool {
        self.snapshots
            .iter()
            .zip(snapshots)
            .all(|(own, other)| Arc::ptr_eq(own, other))
    }
}

impl Rbac {
    /// Creates the authorizer, or returns `None` if the registry does not serve the RBAC kinds.
    pub fn new(registry: &Registry, cache: Arc<Cache>) -> Option<Rbac> {
        let [cluster_roles, roles, cluster_bindings, bindings] =
            RESOURCES.map(|resource| registry.served_resource(GROUP, resource));
        let kinds = [cluster_roles?, roles?, cluster_bindings?, bindings?];
        Some(Rbac {
            cache,
            kinds,
            current: ArcSwap::default(),
            objects: Mutex::default(),
        })
    }

    fn snapshots(&self) -> [Arc<Snapshot>; 4] {
        self.kinds.each_ref().map(|kind| self.cache.snapshot(kind))
    }

    /// Returns the current index, and first rebuilds it if a role or binding has changed.
    fn state(&self) -> Arc<State> {
        let current = self.current.load_full();
        if current.is_built_from(&self.snapshots()) {
            return current;
        }
        let mut objects = self.objects.lock();
        let snapshots = self.snapshots();
        // Another thread may have rebuilt the index while this one waited for the lock.
        let current = self.current.load_full();
        if current.is_built_from(&snapshots) {
            return current;
        }
        objects.read(&snapshots);
        let state = Arc::new(State {
            index: Index::new(&objects),
            snapshots,
        });
        self.current.store(state.clone());
        state
    }
}

impl Authorizer for Rbac {
    fn authorize(&self, attributes: &Attributes<'_>) -> Decision {
        self.state().index.authorize(attributes)
    }

    fn rights(&self, user: &User, namespace: &str) -> Rights {
        self.state().index.rights(user, namespace)
    }
}
