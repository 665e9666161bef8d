//! What a report says around a problem: what was checked and found well, and what changed before
//! it.

use std::fmt::{self, Display};

use super::words::{Age, List, after};
use crate::objects::Ref;

lines! {
    /// A check adds one only if it had the data to decide.
    enum RuledOut;

    Nodes(nodes: List): "a node that is not Ready, or reports pressure or damage ({nodes})";
    Machine(node: Ref): "what `keelson status` checks on the machine of {node}";
    Observations(pod: Ref): "failed lookups, dropped connections, denied requests and reached limits of {pod}";
    Policy: "a NetworkPolicy, since no node has dropped these packets";
    Server(pod: Ref): "that {pod} is not ready";
    Path(one: String, other: String): "the pod network between {one} and {other}, which carries probes";
    Shortage: "a shortage at present, so the condition ends by itself, by default after five minutes";
    CustomDns: "a rule that configmap/coredns-custom has now";
}

lines! {
    enum Changed;

    Rebooted(node: Ref): "{node} came back from a reboot";
    Version(node: Ref, what: &'static str, old: String, new: String): "{what} on {node} went from {old} to {new}";
    AgentSettings(node: Ref, settings: List): "the agent of {node} started with other settings: {settings}";
    SharedSettings: "`keelson config apply` changed the settings of all machines";
    Pushed(image: String): "the image {image} was pushed";
    Object(author: String, verb: &'static str, object: Ref, fields: Option<List>):
        ("{author} {verb} {object}{}{}", after(" in namespace ", &object.namespace),
            fields.as_ref().map(|fields| format!(": {fields}")).unwrap_or_default());
}

pub struct Preceding {
    /// These are the seconds since the change, and since the problem began if that is known.
    pub age: i64,
    pub began: Option<i64>,
    pub what: Changed,
}

impl Display for Preceding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Preceding { age, began, what } = self;
        match began.map(|began| age - began) {
            None => write!(formatter, "{} ago, {what}", Age(*age)),
            Some(lead @ 1..) => write!(
                formatter,
                "{} ago and {} before this began, {what}",
                Age(*age),
                Age(lead)
            ),
            Some(_) => write!(
                formatter,
                "{} ago, about when this began, {what}",
                Age(*age)
            ),
        }
    }
}
