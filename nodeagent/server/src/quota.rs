//! How many streams each namespace may have open on this node, so that one tenant cannot take them
//! all.

use std::collections::HashMap;
use std::sync::Arc;

use futures::{Stream, StreamExt as _};
use parking_lot::Mutex;
use tonic::Status;

/// The most open streams of one kind in one namespace.
const PER_NAMESPACE: usize = 256;
/// When the node has so many, the rest is kept for namespaces that have fewer than [`FEW`].
const BUSY: usize = 1536;
const FEW: usize = 8;
const PER_NODE: usize = 2048;

/// Each kind is counted apart: a namespace whose followers are at the limit can still read a log or
/// run a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    Log,
    FollowedLog,
    Session,
    /// A command whose client has gone.
    Detached,
    PortForward,
    ForwardedConnection,
}

impl Kind {
    fn plural(self) -> &'static str {
        match self {
            Kind::Log => "log requests",
            Kind::FollowedLog => "followed logs",
            Kind::Session => "exec and attach sessions",
            Kind::Detached => "commands without a client",
            Kind::PortForward => "port-forward sessions",
            Kind::ForwardedConnection => "forwarded connections",
        }
    }
}

type Key = (String, Kind);

/// Cheap to clone.
#[derive(Clone, Default)]
pub struct Quota(Arc<Mutex<HashMap<Key, usize>>>);

/// One stream; it is given back when this is dropped.
pub struct Permit {
    quota: Quota,
    key: Key,
}

impl Quota {
    /// The API server makes 429 Too Many Requests of the error.
    pub fn take(&self, namespace: &str, kind: Kind) -> Result<Permit, Status> {
        let key = (namespace.to_owned(), kind);
        let mut open = self.0.lock();
        let (own, all) = (
            open.get(&key).copied().unwrap_or(0),
            open.values().sum::<usize>(),
        );
        if own >= PER_NAMESPACE {
            return Err(Status::resource_exhausted(format!(
                "namespace {namespace:?} has {own} {} open on this node, which is the limit: close some and try again",
                kind.plural()
            )));
        }
        if all >= PER_NODE || (all >= BUSY && own >= FEW) {
            return Err(Status::resource_exhausted(format!(
                "this node has {all} log, exec, attach and port-forward streams open: close some or try again later"
            )));
        }
        open.insert(key.clone(), own + 1);
        Ok(Permit {
            quota: self.clone(),
            key,
        })
    }
}

impl Permit {
    /// Keeps the permit for as long as the stream lives.
    pub fn attach<S: Stream>(self, stream: S) -> impl Stream<Item = S::Item> {
        stream.inspect(move |_| {
            let _held = &self;
        })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut open = self.quota.0.lock();
        match open.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(open.remove(&self.key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_all(quota: &Quota, namespace: &str, kind: Kind) -> Vec<Permit> {
        std::iter::from_fn(|| quota.take(namespace, kind).ok()).collect()
    }

    #[test]
    fn a_namespace_at_its_limit_leaves_other_kinds_and_namespaces_alone() {
        let quota = Quota::default();
        let mut held = take_all(&quota, "a", Kind::FollowedLog);
        assert_eq!(held.len(), PER_NAMESPACE);
        assert!(quota.take("a", Kind::Log).is_ok() && quota.take("b", Kind::FollowedLog).is_ok());
        let stream = held
            .pop()
            .expect("a permit")
            .attach(futures::stream::empty::<()>());
        assert!(quota.take("a", Kind::FollowedLog).is_err());
        drop(stream);
        assert!(quota.take("a", Kind::FollowedLog).is_ok());
        drop(held);
        assert!(quota.0.lock().is_empty());
    }

    #[test]
    fn a_busy_node_keeps_some_streams_for_those_who_have_few() {
        let quota = Quota::default();
        let held: Vec<_> = (0..20)
            .map(|number| take_all(&quota, &number.to_string(), Kind::Session))
            .collect();
        assert_eq!(held.last().map(Vec::len), Some(FEW));
        assert!(quota.take("quiet", Kind::Session).is_ok());
    }
}
