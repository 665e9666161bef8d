//! Roles and bindings decide (upstream's RBAC mode).
//!
//! What is in the watch cache is compiled to an [`Index`] by subject, when somebody asks after a change; objects that
//! did not change are not read again. A question then looks at the bindings of the user and of its groups only.

mod binding;
mod index;

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::{Attributes, Authorizer, Decision, GROUP, Rights};
use crate::{
    cache::{Cache, Snapshot},
    registry::{Kind, Registry},
    user::User,
};
use index::{Index, Objects};

/// In the order of [`Objects`].
const RESOURCES: [&str; 4] = ["clusterroles", "roles", "clusterrolebindings", "rolebindings"];

pub(super) struct Rbac {
    cache: Arc<Cache>,
    kinds: [Arc<Kind>; 4],
    present: ArcSwap<State>,
    /// Held by whoever makes the next state.
    objects: Mutex<Objects>,
}

/// An index and what it was made of.
#[derive(Default)]
struct State {
    snapshots: [Arc<Snapshot>; 4],
    index: Index,
}

impl State {
    fn is_of(&self, snapshots: &[Arc<Snapshot>; 4]) -> bool {
        self.snapshots.iter().zip(snapshots).all(|(own, other)| Arc::ptr_eq(own, other))
    }
}

impl Rbac {
    /// None: roles are not served here.
    pub fn new(registry: &Registry, cache: Arc<Cache>) -> Option<Rbac> {
        let [cluster_roles, roles, cluster_bindings, bindings] =
            RESOURCES.map(|resource| registry.served_resource(GROUP, resource));
        let kinds = [cluster_roles?, roles?, cluster_bindings?, bindings?];
        Some(Rbac { cache, kinds, present: ArcSwap::default(), objects: Mutex::default() })
    }

    fn snapshots(&self) -> [Arc<Snapshot>; 4] {
        self.kinds.each_ref().map(|kind| self.cache.snapshot(kind))
    }

    fn state(&self) -> Arc<State> {
        let present = self.present.load_full();
        if present.is_of(&self.snapshots()) {
            return present;
        }
        let mut objects = self.objects.lock();
        let snapshots = self.snapshots();
        // Somebody else may have been here meanwhile.
        let present = self.present.load_full();
        if present.is_of(&snapshots) {
            return present;
        }
        objects.read(&snapshots);
        let state = Arc::new(State { index: Index::new(&objects), snapshots });
        self.present.store(state.clone());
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
