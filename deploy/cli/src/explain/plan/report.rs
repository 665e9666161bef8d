//! The API server's report, with what kubectl itself would refuse, grouped by the type of effect.

use std::collections::BTreeSet;

use keelson_objects::meta;
use keelson_remote::{Remote, keelson_path};
use keelson_terminal::output::Format;
use keelson_terminal::{Error, Result, output};
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::explain::{Ref, read};

/// Lines under one heading. `-o json` has all.
const MAX_LINES: usize = 40;
/// The field of an effect that says that the user has accepted the loss.
const ACCEPTED: &str = "accepted";
const HEADINGS: [(&str, &str); 22] = [
    ("Created", "Created"),
    ("Changed", "Changed"),
    ("Unchanged", "Unchanged"),
    ("Deleted", "Deleted"),
    ("PodEnds", "Pods that end"),
    ("PodPreempted", "Pods that are preempted"),
    ("PodStarts", "Pods that start"),
    ("Stays", "Stays"),
    ("DataLost", "Data that is lost"),
    ("Warning", "Warnings"),
    ("Unforeseen", "Cannot be foreseen"),
    ("ControlPlaneLost", "Stuck: the control plane is lost"),
    ("NoRoom", "Stuck: pods that find no room"),
    ("BudgetBlocks", "Stuck: blocked by a PodDisruptionBudget"),
    ("QuotaBlocks", "Stuck: blocked by a ResourceQuota"),
    ("Rejected", "Stuck: rejected"),
    ("NotReplaced", "Stuck: pods that are not replaced"),
    ("CannotStart", "Stuck: pods that cannot start"),
    ("NotServed", "Stuck: accepted, but without what it needs"),
    ("RolloutWaits", "Stuck: rollouts that wait for a pod"),
    ("StaysTerminating", "Stuck: stays Terminating"),
    ("JobFails", "Stuck: Jobs that fail"),
];

/// It keeps the JSON as it came, so that `-o json` also has the fields of a newer server.
#[derive(Default, Deserialize, Serialize)]
pub struct Report {
    stuck: bool,
    /// The action would destroy data that no flag has given up.
    #[serde(default, rename = "losesData")]
    loses_data: bool,
    effects: Vec<Value>,
    notes: Vec<String>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

#[derive(Default, PartialEq, Deserialize)]
#[serde(default)]
struct Effect {
    r#type: String,
    stuck: bool,
    object: Ref,
    node: String,
    message: String,
}

/// Options that are not set are not sent, because an older API server rejects the fields that it
/// does not know.
pub async fn request(remote: &Remote, mut body: Value) -> Result<Report> {
    if let Some(fields) = body.as_object_mut() {
        fields.retain(|_, value| !matches!(value, Value::Null | Value::Bool(false)));
    }
    remote
        .call(Method::POST, &keelson_path("plan", &[]), Some(&body))
        .await
}

fn reference(object: &Value) -> Value {
    json!({ "kind": meta::kind(object), "namespace": meta::namespace(object), "name": meta::name(object) })
}

impl Report {
    pub fn reject(&mut self, object: &Value, message: &str) {
        self.effects
            .push(json!({ "type": "Rejected", "stuck": true, "object": reference(object), "message": message }));
    }

    /// Turns an effect into a warning, because a flag says that the user wants it.
    pub fn tolerate(&mut self, r#type: &str, object: &Value) {
        for effect in self
            .effects
            .iter_mut()
            .filter(|it| it["type"] == r#type && it["object"] == reference(object))
        {
            (effect["type"], effect["stuck"]) = ("Warning".into(), false.into());
        }
    }

    /// Keeps the loss of a pod's emptyDirs in the report, and lets it fail nothing, because a flag
    /// says that the user wants it.
    pub fn accept_loss(&mut self, pod: &Value) {
        let losses = self
            .effects
            .iter_mut()
            .filter(|it| it["type"] == "DataLost" && it["object"] == reference(pod));
        losses.for_each(|effect| effect[ACCEPTED] = true.into());
    }

    pub fn note(&mut self, note: &str) {
        self.notes.push(note.to_owned());
    }

    /// Prints the report, and then fails if something would be stuck, or if data would be lost that
    /// the user could keep by not acting.
    pub fn print(mut self, format: Format, is_avoidable: bool) -> Result<()> {
        self.effects.sort_by_key(|effect| {
            HEADINGS
                .iter()
                .position(|(r#type, _)| effect["type"] == *r#type)
        });
        let effects: Vec<Effect> = self.effects.iter().map(read).collect::<Result<_>>()?;
        // An object can be stuck for several reasons, while the new pods of a workload share one
        // name.
        let mut seen = BTreeSet::new();
        let stuck = effects
            .iter()
            .filter(|it| it.stuck && (seen.insert(&it.object) || it.object.name.ends_with('*')))
            .count();
        self.stuck = stuck > 0;
        let losses = self
            .effects
            .iter()
            .filter(|it| it["type"] == "DataLost" && it[ACCEPTED] != true)
            .count();
        self.loses_data = is_avoidable && losses > 0;
        match format {
            Format::Json => output::json(&json!(self))?,
            Format::Text => {
                output::lines(lines(&effects, &self.notes, stuck == 0 && !self.loses_data))?
            }
        }
        match stuck {
            0 if self.loses_data => Err(Error::new("data would be lost; nothing was changed")),
            0 => Ok(()),
            1 => Err(Error::new("1 object would be stuck; nothing was changed")),
            _ => Err(Error::new(format!(
                "{stuck} objects would be stuck; nothing was changed"
            ))),
        }
    }
}

fn lines(effects: &[Effect], notes: &[String], is_fine: bool) -> Vec<String> {
    let mut lines = Vec::new();
    for group in effects.chunk_by(|one, next| one.r#type == next.r#type) {
        let heading = HEADINGS
            .iter()
            .find(|(r#type, _)| *r#type == group[0].r#type)
            .map_or(&*group[0].r#type, |(_, heading)| heading);
        lines.push(format!("{heading} ({})", group.len()));
        // The new pods of one workload have one name.
        let mut rows: Vec<(&Effect, usize)> = Vec::new();
        for effect in group {
            let recent = rows.len().saturating_sub(MAX_LINES);
            match rows[recent..]
                .iter_mut()
                .find(|(other, _)| *other == effect)
            {
                Some((_, times)) => *times += 1,
                None => rows.push((effect, 1)),
            }
        }
        let name = |(effect, times): &(&Effect, usize)| {
            if *times == 1 {
                effect.object.to_string()
            } else {
                format!("{} ×{times}", effect.object)
            }
        };
        let shown = &rows[..rows.len().min(MAX_LINES)];
        let namespaces = shown
            .iter()
            .map(|(effect, _)| effect.object.namespace.len())
            .max()
            .unwrap_or(0);
        let names = shown
            .iter()
            .map(|row| name(row).chars().count())
            .max()
            .unwrap_or(0);
        for row @ (effect, _) in shown {
            let namespace = if namespaces == 0 {
                String::new()
            } else {
                format!("{:<namespaces$}  ", effect.object.namespace)
            };
            let node = (!effect.node.is_empty()).then(|| format!("on {}", effect.node));
            let words: Vec<String> = node
                .into_iter()
                .chain(Some(effect.message.clone()).filter(|it| !it.is_empty()))
                .collect();
            lines.push(
                format!("  {namespace}{:<names$}  {}", name(row), words.join(", "))
                    .trim_end()
                    .to_owned(),
            );
        }
        lines.extend(
            (rows.len() > MAX_LINES)
                .then(|| format!("  and {} more; -o json shows all", rows.len() - MAX_LINES)),
        );
    }
    lines.extend(notes.iter().map(|note| format!("Note: {note}")));
    let is_foreseen = effects.iter().all(|effect| effect.r#type != "Unforeseen");
    let verdict = if is_foreseen {
        "Everything would go through"
    } else {
        "What can be foreseen would go through"
    };
    lines.extend(is_fine.then(|| format!("{verdict}. Nothing was changed.")));
    lines
}
