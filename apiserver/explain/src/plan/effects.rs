//! What a plan foresees, one object at a time.

use keelson_objects::meta;
use serde::Serialize;
use serde_json::Value;

use crate::objects::Ref;

/// The types of effect, in the order in which they are reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Type {
    Created,
    Changed,
    Unchanged,
    Deleted,
    PodEnds,
    PodPreempted,
    PodStarts,
    Stays,
    DataLost,
    Warning,
    Unforeseen,
    // From here on, something is stuck.
    ControlPlaneLost,
    NoRoom,
    BudgetBlocks,
    QuotaBlocks,
    Rejected,
    NotReplaced,
    CannotStart,
    NotServed,
    RolloutWaits,
    StaysTerminating,
    JobFails,
}

#[derive(Clone, Serialize)]
pub struct Effect {
    pub r#type: Type,
    pub stuck: bool,
    /// A pod that does not exist yet has its generateName and a `*` as its name.
    pub object: Ref,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workload: Option<Ref>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub node: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
}

impl Effect {
    pub fn new(r#type: Type, object: Ref, message: impl Into<String>) -> Effect {
        let stuck = r#type >= Type::ControlPlaneLost;
        Effect {
            r#type,
            stuck,
            object,
            workload: None,
            node: String::new(),
            message: message.into(),
        }
    }

    pub fn of(r#type: Type, object: &Value, message: impl Into<String>) -> Effect {
        let mut effect = Effect::new(r#type, Ref::of(object), message);
        if meta::name(object).contains(NEW) {
            effect.object.name = format!("{}*", meta::generate_name(object));
        }
        effect
    }
}

/// Between the generateName of a pod that a plan has made up and its number. No real name has it.
pub const NEW: &str = "--planned.";
