//! All that `why` can find: each cause with its data, its message and its advice.
//!
//! A row of a table reads `Variant(data) as Reason [Tags]: message,
//! advice;`. Scripts go by the reason, so it never changes; without `as` it is the variant's name.
//! The texts are format strings, in parentheses if they have arguments. `this` is the object to
//! change, and `{this:#}` adds its namespace for a command. A message states the cause alone: what
//! follows from it is a [`Detail`].
//!
//! Advice may tell people to change something only if the check has seen that it is at fault. A row
//! that cannot has the tag [`Symptom`](Tag::Symptom), and its advice says only where to look.

macro_rules! text {
    (($($arguments:tt)*)) => { format!($($arguments)*) };
    ($text:literal) => { std::fmt::format(format_args!($text)) };
}

macro_rules! causes {
    (
        enum $name:ident in $area:ident about $this:ident $common:tt;
        $($(#[$doc:meta])* $variant:ident $(($($field:ident: $type:ty),*))? $(as $reason:ident)? $([$($tag:ident),*])?:
            $message:tt, $next:tt;)*
    ) => {
        pub enum $name {
            $($(#[$doc])* $variant $(($($type),*))?),*
        }

        impl From<$name> for super::Cause {
            fn from(cause: $name) -> super::Cause {
                super::Cause::$area(cause)
            }
        }

        #[cfg(test)]
        impl $name {
            pub const VARIANTS: &[&str] = &[$(stringify!($variant)),*];
        }

        impl super::Row for $name {
            fn names(&self) -> &'static [&'static str] {
                match self { $(Self::$variant { .. } => &[stringify!($variant) $(, stringify!($reason))?]),* }
            }

            fn is(&self, tag: super::Tag) -> bool {
                use super::Tag::*;
                $common.contains(&tag) || match self { $(Self::$variant { .. } => [$($($tag),*)?].contains(&tag)),* }
            }

            fn words(&self, $this: &Ref) -> (String, String) {
                match self { $(Self::$variant $(($($field),*))? => (text!($message), text!($next))),* }
            }
        }
    };
}

/// Declares lines that have data and a text, and no advice.
macro_rules! lines {
    ($(#[$about:meta])* enum $name:ident; $($(#[$doc:meta])* $variant:ident $(($($field:ident: $type:ty),*))?: $text:tt;)*) => {
        $(#[$about])*
        pub enum $name { $($(#[$doc])* $variant $(($($type),*))?),* }

        impl std::fmt::Display for $name {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                formatter.write_str(&match self { $(Self::$variant $(($($field),*))? => text!($text)),* })
            }
        }
    };
}

mod admission;
mod context;
mod details;
mod manifests;
mod network;
mod nodes;
mod objects;
mod paths;
mod pods;
mod routes;
mod storage;
pub mod words;
mod workloads;

use crate::objects::Ref;
pub use context::{Changed, Preceding, RuledOut};
pub use pods::{FailedProbe, LogHint, PodCause};
pub use routes::{RouteCause, Sent};
pub use {
    admission::AdmissionCause, details::Detail, manifests::ManifestCause, network::NetworkCause,
    nodes::NodeCause,
};
pub use {objects::ObjectCause, paths::PathCause, storage::StorageCause, workloads::WorkloadCause};

pub enum Cause {
    Admission(AdmissionCause),
    Manifest(ManifestCause),
    Network(NetworkCause),
    Node(NodeCause),
    Object(ObjectCause),
    Path(PathCause),
    Pod(PodCause),
    Route(RouteCause),
    Storage(StorageCause),
    Workload(WorkloadCause),
}

#[derive(Clone, Copy, PartialEq)]
pub enum Tag {
    /// The cause may be intended, or pass in a moment, so an overview leaves it out.
    Advisory,
    /// The cause is intended too often to be taken for the explanation of a symptom.
    OftenMeant,
    /// This is an effect of something that was not found.
    Symptom,
    /// An application fails, which whatever was observed of its pod may explain.
    Failing,
    /// There is no response, which a fault between the problem's nodes explains.
    Silence,
    /// The node evicts pods, or takes no new ones.
    Repels,
    /// A change anywhere in the cluster can have brought the cause about.
    OfCluster,
    /// A container does not start, with an error that may hide a mistake tagged
    /// [`BreaksStart`](Tag::BreaksStart).
    FailedStart,
    BreaksStart,
    /// Another pod template may mend it.
    InTemplate,
    /// The pod has not come to running a command, or to reading a ConfigMap or a Secret.
    Unstarted,
    /// To undo a recent change would not mend it, or would do harm.
    NoUndo,
}

pub trait Row {
    /// Returns the variant's name, and then the reason if that is another.
    fn names(&self) -> &'static [&'static str];
    fn is(&self, tag: Tag) -> bool;
    /// Returns the message and the advice.
    fn words(&self, this: &Ref) -> (String, String);

    fn reason(&self) -> &'static str {
        self.names().last().expect("a row has a name")
    }
}

impl Cause {
    /// Some rows are a cause or a symptom by their data.
    pub fn is_symptom(&self) -> bool {
        match self {
            Cause::Pod(PodCause::NotReady(_, probe) | PodCause::KilledByProbe(_, probe)) => {
                !probe.is_mistake
            }
            Cause::Pod(PodCause::Crashed(_, code, ..)) => {
                pods::meaning(*code).is_none_or(|(_, remedy)| remedy.is_empty())
            }
            Cause::Pod(PodCause::CrashedBySpec(.., hint) | PodCause::LogsError(_, hint)) => {
                matches!(hint, LogHint::HiddenFile { .. })
            }
            Cause::Network(NetworkCause::NoAddress(recorded)) => recorded.is_empty(),
            _ => self.is(Tag::Symptom),
        }
    }
}

impl std::ops::Deref for Cause {
    type Target = dyn Row;

    fn deref(&self) -> &Self::Target {
        match self {
            Cause::Admission(row) => row,
            Cause::Manifest(row) => row,
            Cause::Network(row) => row,
            Cause::Node(row) => row,
            Cause::Object(row) => row,
            Cause::Path(row) => row,
            Cause::Pod(row) => row,
            Cause::Route(row) => row,
            Cause::Storage(row) => row,
            Cause::Workload(row) => row,
        }
    }
}
