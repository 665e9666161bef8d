//! Keeps the kinds that are served in step with the definitions.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use apiserver_cache::Entry;
use apiserver_cluster::Cluster;
use apiserver_registry::{Kind, Source};

use super::definition::Definition;
use super::{conversion, kinds};

pub struct Follower {
    /// CustomResourceDefinition itself.
    pub kind: Arc<Kind>,
    /// The CustomResourceDefinitions seen so far, keyed by name.
    known: HashMap<String, Arc<Known>>,
}

/// A definition, and what was made of it.
pub struct Known {
    pub revision: i64,
    pub definition: Definition,
    pub source: Arc<Source>,
    /// One for each served version.
    pub kinds: Vec<Arc<Kind>>,
}

impl Follower {
    pub fn new(kind: Arc<Kind>) -> Follower {
        Follower {
            kind,
            known: HashMap::new(),
        }
    }

    pub fn known(&self) -> impl Iterator<Item = &Arc<Known>> {
        self.known.values()
    }

    /// Serves what the cached definitions define.
    pub async fn follow(&mut self, cluster: &Cluster) {
        let snapshot = cluster.cache().snapshot(&self.kind);
        let mut last = std::mem::take(&mut self.known);
        let mut new: Vec<Arc<Kind>> = Vec::new();
        let mut old: Vec<Arc<Kind>> = Vec::new();
        let mut is_changed = false;
        for entry in snapshot.iter() {
            let before = last.remove(entry.name());
            let known = match before {
                Some(known) if known.revision == entry.revision() => known,
                before => {
                    let known = read(cluster, entry, before.as_deref());
                    let is_same = before
                        .as_ref()
                        .is_some_and(|before| same_kinds(&before.kinds, &known.kinds));
                    if !is_same {
                        new.extend(known.kinds.iter().cloned());
                        old.extend(
                            before
                                .iter()
                                .flat_map(|before| before.kinds.iter().cloned()),
                        );
                    }
                    is_changed |= !is_same | close(&known);
                    Arc::new(known)
                }
            };
            self.known.insert(entry.name().to_owned(), known);
        }
        old.extend(last.values().flat_map(|gone| gone.kinds.iter().cloned()));
        if is_changed || !old.is_empty() {
            cluster.cache().add(cluster.store(), &new).await;
            cluster.registry().serve(self.served());
            cluster.cache().retire(&old);
        }
        cluster.registry().follows(snapshot.revision);
    }

    /// Ordered by group and name.
    fn served(&self) -> Vec<Arc<Kind>> {
        let mut served: Vec<Arc<Kind>> = self
            .known
            .values()
            .flat_map(|known| known.kinds.iter().cloned())
            .collect();
        // Versions of one resource stay in the order of preference.
        served.sort_by(|left, right| {
            (&left.group, &left.resource).cmp(&(&right.group, &right.resource))
        });
        served
    }
}

fn same_kinds(left: &[Arc<Kind>], right: &[Arc<Kind>]) -> bool {
    left.len() == right.len()
        && left
            .iter()
            .zip(right)
            .all(|(left, right)| Arc::ptr_eq(left, right))
}

/// What was made of the last state stays, as long as the definition defines the same.
fn read(cluster: &Cluster, entry: &Arc<Entry>, before: Option<&Known>) -> Known {
    let definition = Definition::read(&entry.to_json()).unwrap_or_else(|error| {
        tracing::error!(name = entry.name(), %error, "a definition cannot be read, and is not served");
        Definition::unreadable(entry.name())
    });
    let (revision, shared) = (entry.revision(), entry.clone());
    let json = move || shared.to_json();
    if let Some(before) = before.filter(|before| before.source.digest == definition.digest) {
        before.source.renew(json);
        return Known {
            revision,
            definition,
            source: before.source.clone(),
            kinds: before.kinds.clone(),
        };
    }
    let source = Arc::new(Source::new(json, definition.digest));
    let mut kinds = kinds::of(&definition, &source);
    conversion::connect(cluster, &definition, &source, &mut kinds);
    let kinds = kinds
        .into_iter()
        .map(|kind| cluster.registry().number(kind))
        .collect();
    Known {
        revision,
        definition,
        source,
        kinds,
    }
}

/// Whether a kind has begun to go with this state of its definition.
fn close(known: &Known) -> bool {
    let is_closing = known.definition.is("Terminating");
    let mut is_news = false;
    for kind in &known.kinds {
        is_news |= kind.is_closing.swap(is_closing, Ordering::Relaxed) != is_closing;
    }
    is_news
}
