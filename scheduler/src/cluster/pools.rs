//! The devices that DRA drivers publish: ResourceSlices, gathered into their pools.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use k8s_openapi::api::resource::v1::{Device, DeviceAttribute, ResourceSlice, ResourceSliceSpec};
use keelson_cel::device::{self as cel, Attribute};

/// The key that replaces a node name for ResourceSlices that are not local to one node.
const SHARED: &str = "";

/// `driver/pool`. A driver's name has no slash.
pub fn pool_id(driver: &str, pool: &str) -> String {
    format!("{driver}/{pool}")
}

#[derive(Default)]
pub struct Pools {
    pools: HashMap<String, Pool>,
    /// The pool of each ResourceSlice, keyed by slice name.
    pool_of_slice: HashMap<String, String>,
    /// The pools of each node, keyed by node name or [`SHARED`].
    pools_of_node: HashMap<String, BTreeSet<String>>,
}

#[derive(Default)]
pub struct Pool {
    slices: BTreeMap<String, Slice>,
    state: OnceLock<PoolState>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolState {
    Usable,
    /// Its driver has not published all slices of the newest generation yet.
    Incomplete,
    /// Two devices or counter sets have one name, or a device consumes a counter that does not
    /// exist.
    Invalid,
}

pub struct Slice {
    object: Arc<ResourceSlice>,
    /// Made for a device when a selector first runs on it.
    for_selectors: Box<[OnceLock<Result<cel::Device, String>>]>,
}

impl Pools {
    pub fn set_slice(&mut self, name: &str, slice: Option<Arc<ResourceSlice>>) {
        if let Some(id) = self.pool_of_slice.remove(name) {
            self.remove_slice(&id, name);
        }
        let Some(object) = slice else { return };
        let id = pool_id(&object.spec.driver, &object.spec.pool.name);
        self.pool_of_slice.insert(name.to_owned(), id.clone());
        self.pools_of_node
            .entry(node_of(&object.spec).to_owned())
            .or_default()
            .insert(id.clone());
        let for_selectors = object
            .spec
            .devices
            .iter()
            .flatten()
            .map(|_| OnceLock::new())
            .collect();
        let pool = self.pools.entry(id).or_default();
        pool.slices.insert(
            name.to_owned(),
            Slice {
                object,
                for_selectors,
            },
        );
        pool.state.take();
    }

    fn remove_slice(&mut self, id: &str, name: &str) {
        let Some(pool) = self.pools.get_mut(id) else {
            return;
        };
        let Some(removed) = pool.slices.remove(name) else {
            return;
        };
        pool.state.take();
        let node = node_of(removed.spec());
        if pool
            .slices
            .values()
            .all(|slice| node_of(slice.spec()) != node)
            && let Some(pools) = self.pools_of_node.get_mut(node)
            && pools.remove(id)
            && pools.is_empty()
        {
            self.pools_of_node.remove(node);
        }
        if pool.slices.is_empty() {
            self.pools.remove(id);
        }
    }

    /// The pools that may have devices for a node, in the order of their IDs.
    pub fn near(&self, node: &str) -> impl Iterator<Item = (&str, &Pool)> {
        let ids: BTreeSet<&String> = [node, SHARED]
            .iter()
            .filter_map(|key| self.pools_of_node.get(*key))
            .flatten()
            .collect();
        ids.into_iter()
            .filter_map(|id| Some((id.as_str(), self.pools.get(id)?)))
    }
}

fn node_of(slice: &ResourceSliceSpec) -> &str {
    slice.node_name.as_deref().unwrap_or(SHARED)
}

impl Pool {
    /// Returns the slices of the newest generation, sorted by name.
    pub fn slices(&self) -> impl Iterator<Item = &Slice> {
        let newest = self
            .slices
            .values()
            .map(|slice| slice.spec().pool.generation)
            .max();
        self.slices
            .values()
            .filter(move |slice| Some(slice.spec().pool.generation) == newest)
    }

    pub fn state(&self) -> PoolState {
        *self.state.get_or_init(|| {
            let expected = self
                .slices()
                .next()
                .map(|slice| slice.spec().pool.resource_slice_count);
            if expected != Some(self.slices().count() as i64) {
                return PoolState::Incomplete;
            }
            if self.is_consistent() {
                PoolState::Usable
            } else {
                PoolState::Invalid
            }
        })
    }

    fn is_consistent(&self) -> bool {
        let (mut sets, mut names) = (HashMap::new(), HashSet::new());
        let mut counter_sets = self
            .slices()
            .flat_map(|slice| slice.spec().shared_counters.iter().flatten());
        counter_sets.all(|set| sets.insert(&set.name, &set.counters).is_none())
            && self.slices().flat_map(Slice::devices).all(|device| {
                names.insert(&device.name)
                    && device.consumes_counters.iter().flatten().all(|consumed| {
                        let set = sets.get(&consumed.counter_set);
                        set.is_some_and(|set| {
                            consumed.counters.keys().all(|name| set.contains_key(name))
                        })
                    })
            })
    }
}

impl Slice {
    pub fn spec(&self) -> &ResourceSliceSpec {
        &self.object.spec
    }

    pub fn devices(&self) -> &[Device] {
        self.spec().devices.as_deref().unwrap_or_default()
    }

    /// The device at an index of [`Slice::devices`], as selectors see it.
    pub fn for_selectors(&self, index: usize) -> &Result<cel::Device, String> {
        self.for_selectors[index].get_or_init(|| {
            let device = &self.devices()[index];
            let attributes = device.attributes.iter().flatten();
            let attributes =
                attributes.filter_map(|(name, value)| Some((name.as_str(), attribute(value)?)));
            let capacities = device
                .capacity
                .iter()
                .flatten()
                .map(|(name, one)| (name.as_str(), one.value.0.as_str()));
            let is_shareable = device.allow_multiple_allocations == Some(true);
            cel::Device::new(&self.spec().driver, is_shareable, attributes, capacities)
                .map_err(|error| error.to_string())
        })
    }
}

/// None for lists, which are an alpha feature.
fn attribute(value: &DeviceAttribute) -> Option<Attribute<'_>> {
    let text = || {
        value
            .string
            .as_deref()
            .map(Attribute::String)
            .or(value.version.as_deref().map(Attribute::Version))
    };
    value
        .bool
        .map(Attribute::Bool)
        .or(value.int.map(Attribute::Int))
        .or_else(text)
}
