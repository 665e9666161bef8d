//! Topology domains as numbers, since every decision looks up those of hundreds of nodes.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, Hasher, RandomState};
use std::sync::LazyLock;

/// The key of a node label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Topology(u64);

/// The nodes that have one value of a label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Domain(u64);

/// Keyed anew in each process, so nobody can choose two texts with one number; by chance, two of
/// 5,000 have it once in 10¹².
fn number(text: &str) -> u64 {
    static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    KEY.hash_one(text)
}

impl Topology {
    pub fn named(key: &str) -> Topology {
        Topology(number(key))
    }
}

pub(super) fn domains(labels: Option<&BTreeMap<String, String>>) -> Vec<(Topology, Domain)> {
    labels
        .into_iter()
        .flatten()
        .map(|(key, value)| (Topology::named(key), Domain(number(value))))
        .collect()
}

/// How many of something each domain has. One that has none is not there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts(HashMap<Domain, i64, BuildHasherDefault<Hashed>>);

impl Counts {
    pub fn add(&mut self, domain: Domain, by: i64) {
        let count = self.0.entry(domain).or_default();
        *count += by;
        if *count == 0 {
            self.0.remove(&domain);
        }
    }

    pub fn of(&self, domain: Domain) -> i64 {
        self.0.get(&domain).copied().unwrap_or_default()
    }

    pub fn domains(&self) -> usize {
        self.0.len()
    }

    pub fn least(&self) -> i64 {
        self.0.values().copied().min().unwrap_or_default()
    }
}

/// For what is a hash already.
#[derive(Default)]
struct Hashed(u64);

impl Hasher for Hashed {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes
            .iter()
            .fold(self.0, |hash, byte| hash.rotate_left(8) ^ u64::from(*byte));
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
