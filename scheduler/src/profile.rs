//! Profiles: by which rules the pods of a `schedulerName` get their nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use k8s_openapi::api::core::v1::NodeAffinity;

use crate::plugin::Plugin;

pub const DEFAULT_NAME: &str = "default-scheduler";

/// How much each score counts; one of nothing is not worked out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Weights {
    pub resources: i64,
    pub balance: i64,
    pub images: i64,
    pub taints: i64,
    pub node_affinity: i64,
    pub pod_affinity: i64,
    pub spread: i64,
}

/// Which nodes `NodeResourcesFit` likes better.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Packing {
    /// Prefers nodes with more free resources.
    #[default]
    LeastAllocated,
    /// Prefers nodes with fewer free resources, so that other nodes stay empty.
    MostAllocated,
    /// Scores by linear interpolation between these points. Each is a utilization in per cent,
    /// ascending, and a score up to 100.
    RequestedToCapacityRatio(Vec<(i64, i64)>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Profile {
    pub name: Arc<str>,
    /// Filters that do not count.
    pub without: BTreeSet<Plugin>,
    pub weights: Weights,
    pub packing: Packing,
    /// The resources that count in packing, with their weights. Empty: CPU and memory, alike.
    pub packed: Vec<(String, i64)>,
    pub preempts: bool,
    /// `percentageOfNodesToScore`: the search stops once this percentage of all nodes is found
    /// feasible. 0 selects upstream's formula.
    pub enough: u8,
    /// Resources that somebody else sees to.
    pub ignored: BTreeSet<String>,
    /// The same by what stands before the slash in their names.
    pub ignored_groups: BTreeSet<String>,
    /// Holds for each pod, beside its own.
    pub added_affinity: NodeAffinity,
    /// Labels of nodes and skews by which a controller's pods are spread if they say nothing. None:
    /// upstream's.
    pub default_spread: Option<Vec<(String, i64)>>,
}

impl Profile {
    pub fn named(name: &str) -> Profile {
        Profile {
            name: name.into(),
            without: BTreeSet::new(),
            weights: Weights {
                resources: 1,
                balance: 1,
                images: 1,
                taints: 3,
                node_affinity: 2,
                pod_affinity: 2,
                spread: 2,
            },
            packing: Packing::default(),
            packed: Vec::new(),
            preempts: true,
            enough: 0,
            ignored: BTreeSet::new(),
            ignored_groups: BTreeSet::new(),
            added_affinity: NodeAffinity::default(),
            default_spread: None,
        }
    }

    /// Returns the default profile, which applies to pods that no scheduler handles any more.
    pub fn usual() -> &'static Profile {
        static USUAL: LazyLock<Profile> = LazyLock::new(|| Profile::named(DEFAULT_NAME));
        &USUAL
    }

    pub fn ignores(&self, resource: &str) -> bool {
        let group = resource.split_once('/').map(|(group, _)| group);
        self.ignored.contains(resource)
            || group.is_some_and(|group| self.ignored_groups.contains(group))
    }

    pub fn uses(&self, plugin: Plugin) -> bool {
        !self.without.contains(&plugin)
    }
}

/// All profiles of this process, by name. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Profiles(Arc<BTreeMap<Arc<str>, Arc<Profile>>>);

impl Profiles {
    pub fn new(profiles: impl IntoIterator<Item = Profile>) -> Profiles {
        let named = |profile: Profile| (profile.name.clone(), Arc::new(profile));
        Profiles(Arc::new(profiles.into_iter().map(named).collect()))
    }

    pub fn get(&self, name: &str) -> Option<&Arc<Profile>> {
        self.0.get(name)
    }

    pub fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.0.keys()
    }
}
