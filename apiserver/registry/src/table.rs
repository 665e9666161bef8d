//! The kinds that are served at one moment, and where requests find them.

use std::collections::HashMap;
use std::sync::Arc;

use super::{Extension, Kind};

/// The `includeObject` option of server-side tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum IncludeObject {
    None,
    #[default]
    Metadata,
    Object,
}

/// All kinds of a moment. They never change; [`Registry`](super::Registry) has the present ones.
pub struct Kinds {
    /// Tells this moment from all others.
    pub number: u64,
    /// What other servers serve, also in the place of kinds of this one.
    pub extensions: Vec<Arc<Extension>>,
    all: Vec<Arc<Kind>>,
    /// Indexes in `all`, in its order. Few groups and versions have a resource of the same name.
    by_resource: HashMap<String, Vec<usize>>,
}

impl Kinds {
    /// Where two kinds have the same path in the API, the first one is served.
    pub fn new(number: u64, all: Vec<Arc<Kind>>, extensions: Vec<Arc<Extension>>) -> Kinds {
        let mut by_resource: HashMap<String, Vec<usize>> = HashMap::new();
        for (index, kind) in all.iter().enumerate() {
            by_resource
                .entry(kind.resource.to_string())
                .or_default()
                .push(index);
        }
        Kinds {
            number,
            extensions,
            all,
            by_resource,
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Kind>> {
        self.all.iter()
    }

    pub fn as_slice(&self) -> &[Arc<Kind>] {
        &self.all
    }

    pub fn extension(&self, group: &str, version: &str) -> Option<&Arc<Extension>> {
        self.extensions
            .iter()
            .find(|extension| extension.group == group && extension.version == version)
    }

    /// The kind served at group/version/resource.
    pub fn find(&self, group: &str, version: &str, resource: &str) -> Option<&Arc<Kind>> {
        self.named(resource)
            .find(|kind| kind.group == group && kind.version == version)
    }

    /// The kind of a resource in whichever version comes first.
    pub fn find_resource(&self, group: &str, resource: &str) -> Option<&Arc<Kind>> {
        self.named(resource).find(|kind| kind.group == group)
    }

    fn named<'a>(&'a self, resource: &str) -> impl Iterator<Item = &'a Arc<Kind>> + use<'a> {
        self.by_resource
            .get(resource)
            .into_iter()
            .flatten()
            .map(|index| &self.all[*index])
    }

    /// The kind by its own name.
    pub fn find_kind(&self, group: &str, version: &str, kind: &str) -> Option<&Arc<Kind>> {
        let is_it = |known: &&Arc<Kind>| {
            known.group == group && known.version == version && known.kind == kind
        };
        self.all.iter().find(is_it)
    }

    /// The same resource as other versions have it: the same objects, of another kind.
    pub fn other_versions<'a>(&'a self, kind: &'a Kind) -> impl Iterator<Item = &'a Arc<Kind>> {
        self.all.iter().filter(|other| match other.translation {
            Some(translation) => {
                other.resource == kind.resource
                    && translation.stored == (&*kind.group, &*kind.version)
            }
            None => other.storage_prefix == kind.storage_prefix && other.index != kind.index,
        })
    }
}
