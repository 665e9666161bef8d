//! The data of causes that has a wording of its own.

use std::fmt::{self, Display};

use keelson_grpc::observation::Seen;

use crate::model::{Meta, Texts, given_labels};
use crate::objects::{duration, listed};

pub const RAISE_MEMORY: &str = "raise resources.limits.memory, or make it use less";
pub const MATCH_LABELS: &str =
    "make the selector and the pods' labels agree; both have to be in one namespace";
pub const TELL_ADMINISTRATOR: &str = "tell the cluster's administrator";

/// A span of time in seconds.
#[derive(Clone, Copy)]
pub struct Age(pub i64);

impl Display for Age {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        duration(self.0).fmt(formatter)
    }
}

/// How often something was observed, and when last.
#[derive(Clone, Copy)]
pub struct Times(pub Seen);

impl Times {
    pub fn sum(all: impl IntoIterator<Item = Seen>) -> Times {
        let add = |sum: Seen, it: Seen| Seen {
            count: sum.count + it.count,
            seconds_ago: sum.seconds_ago.min(it.seconds_ago),
        };
        Times(all.into_iter().reduce(add).unwrap_or_default())
    }

    pub fn ago(self) -> i64 {
        self.0.seconds_ago.into()
    }

    pub fn is_recent(self) -> bool {
        self.ago() <= 120
    }

    /// What is not ongoing may have been a person's try, or have passed.
    pub fn is_ongoing(self) -> bool {
        self.0.count >= 3 && self.is_recent()
    }

    /// Returns true if the last time was before something that is `age` seconds old can have
    /// reached every node.
    pub fn is_before(self, age: i64) -> bool {
        const PROPAGATION: i64 = 3;
        age <= self.ago() + PROPAGATION
    }
}

impl Display for Times {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.count {
            1 => write!(formatter, "(observed once, {} ago)", Age(self.ago())),
            count => write!(
                formatter,
                "(observed {count} times, last {} ago)",
                Age(self.ago())
            ),
        }
    }
}

/// The first few of any number of things, and how many more there are.
pub struct List(String);

impl List {
    pub fn if_any(items: impl IntoIterator<Item = impl Display>) -> Option<List> {
        Some(List::from_iter(items)).filter(|list| !list.0.is_empty())
    }

    pub fn pairs(labels: &Texts) -> List {
        labels
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect()
    }

    pub fn labels(object: &Meta) -> List {
        List::pairs(&given_labels(&object.labels))
    }
}

impl<T: Display> FromIterator<T> for List {
    fn from_iter<Items: IntoIterator<Item = T>>(items: Items) -> List {
        List(listed(items))
    }
}

impl Display for List {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(if self.0.is_empty() { "none" } else { &self.0 })
    }
}

#[derive(Clone)]
pub struct ContainerName {
    pub name: String,
    pub is_init: bool,
}

impl Display for ContainerName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{}container {}",
            if self.is_init { "init " } else { "" },
            self.name
        )
    }
}

/// The connections between two parties, which are named as far as the caller may know them.
pub struct Flow {
    pub client: String,
    pub server: String,
    pub protocol: String,
    pub port: i64,
}

impl Display for Flow {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "connections from {} to {} port {} of {}",
            self.client, self.protocol, self.port, self.server
        )
    }
}

/// Puts a text after its lead-in, or leaves both out if the text is empty.
pub fn after(lead_in: &str, text: &str) -> String {
    if text.is_empty() {
        String::new()
    } else {
        format!("{lead_in}{text}")
    }
}

pub fn location(namespace: &str) -> String {
    if namespace.is_empty() {
        "the cluster".to_owned()
    } else {
        format!("namespace {namespace}")
    }
}

pub fn size(bytes: &u64) -> String {
    if *bytes >= 10 << 30 {
        format!("{} GiB", bytes >> 30)
    } else {
        format!("{} MiB", bytes >> 20)
    }
}
