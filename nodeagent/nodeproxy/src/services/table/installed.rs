//! What the kernel holds for Services, and what has to change so that it holds something else.
//! Pure.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;

use keelson_nftables::{Data, Value};

use super::chains::Choice;
use super::counts::Counts;
use super::entries::{self, Content, Entries, chain, is_shared};
use super::indices;
use super::layout::Map;
use crate::services::frontend::{Frontend, Route};

/// What is to be written.
#[derive(Debug, Default)]
pub struct Changes {
    pub new_chains: Vec<Choice>,
    pub removed: Vec<(Map, Data, Content)>,
    pub added: Vec<(Map, Data, Content)>,
    pub old_chains: Vec<Choice>,
}

impl Changes {
    pub fn is_empty(&self) -> bool {
        self.new_chains.is_empty()
            && self.removed.is_empty()
            && self.added.is_empty()
            && self.old_chains.is_empty()
    }
}

/// What the kernel was found to hold.
#[derive(Debug, Default)]
pub struct Found {
    pub entries: HashMap<(Map, Data), Content>,
    pub chains: Vec<Choice>,
}

impl Found {
    /// The endpoints of each frontend, by their numbers from 0 on. The map says whose.
    fn numbered(&self, ipv6: bool) -> HashMap<(Map, Frontend), Vec<SocketAddr>> {
        let mut found: HashMap<_, BTreeMap<u32, SocketAddr>> = HashMap::new();
        for ((map, key), content) in &self.entries {
            let Value::Data(data) = &content.value else {
                continue;
            };
            if let (Some((frontend, number)), Some(endpoint)) = (
                entries::read_index(key, ipv6),
                entries::read_endpoint(data, ipv6),
            ) {
                found
                    .entry((*map, frontend))
                    .or_default()
                    .insert(number, endpoint);
            }
        }
        let without_gaps = |numbers: BTreeMap<u32, SocketAddr>| {
            (0..)
                .zip(numbers)
                .take_while(|(expected, (number, _))| expected == number)
                .map(|(_, (_, to))| to)
                .collect()
        };
        found
            .into_iter()
            .map(|(key, numbers)| (key, without_gaps(numbers)))
            .collect()
    }
}

#[derive(Debug, Default)]
pub struct Installed {
    routes: HashMap<Frontend, Route>,
    shared: Counts<(Map, Data)>,
    chains: Counts<Choice>,
}

impl Installed {
    /// Everything anew, with as little to write as possible to a kernel that holds what was
    /// `found`. All chains that are needed count as new, since nobody knows what is in them.
    pub fn from_found(
        ipv6: bool,
        mut found: Found,
        routes: impl IntoIterator<Item = (Frontend, Route)>,
    ) -> (Installed, Changes) {
        let numbered = found.numbered(ipv6);
        let known = |map, frontend| {
            numbered
                .get(&(map, frontend))
                .map(Vec::as_slice)
                .unwrap_or_default()
        };
        let mut installed = Installed::default();
        let mut changes = Changes::default();
        for (frontend, mut route) in routes {
            indices::arrange(known(Map::Endpoints, frontend), &mut route.target);
            if let Some(target) = &mut route.outside {
                indices::arrange(known(Map::OutsideEndpoints, frontend), target);
            }
            installed.change(frontend, Some(route), &mut changes);
        }
        installed.settle(&mut changes);
        changes.added.retain(|(map, key, content)| {
            match found.entries.remove(&(*map, key.clone())) {
                Some(present) if present == *content => false,
                Some(other) => {
                    changes.removed.push((*map, key.clone(), other));
                    true
                }
                None => true,
            }
        });
        changes.removed.extend(
            found
                .entries
                .into_iter()
                .map(|((map, key), content)| (map, key, content)),
        );
        changes.old_chains = found
            .chains
            .into_iter()
            .filter(|chain| !installed.chains.contains(chain))
            .collect();
        (installed, changes)
    }

    pub fn route(&self, frontend: &Frontend) -> Option<&Route> {
        self.routes.get(frontend)
    }

    /// Notes what is to change for one frontend; `None` takes it away. Says whether clients may
    /// have to go elsewhere: those of endpoints that are gone, and those who came before there was
    /// a route.
    pub fn change(
        &mut self,
        frontend: Frontend,
        wanted: Option<Route>,
        changes: &mut Changes,
    ) -> bool {
        let known = self.routes.remove(&frontend);
        let wanted = match (&known, wanted) {
            (Some(known), Some(wanted)) => Some(indices::keep(known, wanted)),
            (_, wanted) => wanted,
        };
        let mut sends_away = false;
        if known != wanted {
            let entries = |route: &Option<Route>| match route {
                Some(route) => entries::entries(&frontend, route),
                None => Entries::new(),
            };
            self.replace(entries(&known), entries(&wanted), changes);
            sends_away = match (&known, &wanted) {
                (Some(known), Some(wanted)) => !wanted.serves_all_of(known),
                _ => true,
            };
        }
        if let Some(route) = wanted {
            self.routes.insert(frontend, route);
        }
        sends_away
    }

    fn replace(&mut self, before: Entries, mut after: Entries, changes: &mut Changes) {
        for ((map, key), content) in before {
            let key = (map, key);
            if after.get(&key) == Some(&content) {
                after.remove(&key);
                continue;
            }
            if let Some(chain) = chain(&content) {
                self.chains.remove(&chain);
            }
            match is_shared(map) {
                true => self.shared.remove(&key),
                false => changes.removed.push((map, key.1, content)),
            }
        }
        for ((map, key), content) in after {
            if let Some(chain) = chain(&content) {
                self.chains.add(&chain);
            }
            match is_shared(map) {
                true => self.shared.add(&(map, key)),
                false => changes.added.push((map, key, content)),
            }
        }
    }

    /// Adds what several frontends share, when all changes of a batch are noted.
    pub fn settle(&mut self, changes: &mut Changes) {
        let (new, old) = self.shared.settle();
        let nothing = |(map, key)| {
            (
                map,
                key,
                Content {
                    end: None,
                    value: Value::Nothing,
                },
            )
        };
        changes.added.extend(new.into_iter().map(nothing));
        changes.removed.extend(old.into_iter().map(nothing));
        let (new, old) = self.chains.settle();
        changes.new_chains.extend(new);
        changes.old_chains.extend(old);
    }
}

#[cfg(test)]
mod tests;
