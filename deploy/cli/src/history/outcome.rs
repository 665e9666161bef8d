//! What `undelete` and `revert` have done to each object.

use keelson_terminal::output::Format;
use keelson_terminal::{Error, Result, output};
use serde::Serialize;
use serde_json::json;

use super::named::Named;

#[derive(Serialize)]
pub struct Outcome {
    #[serde(flatten)]
    pub named: Named,
    pub kind: String,
    /// created, exists, skipped, failed, reverted or unchanged; for a dry run also "would be
    /// created" or "would be reverted".
    pub result: &'static str,
    /// What does not come back, or why it failed.
    pub notes: Vec<String>,
}

impl Outcome {
    pub fn unless_failed(self) -> Result<Outcome> {
        match self.result {
            "failed" => Err(
                Error::new(format!("cannot create {}", self.named.shown(&self.kind)))
                    .listing(self.notes),
            ),
            _ => Ok(self),
        }
    }
}

pub fn report(outcomes: &[Outcome], format: Format) -> Result<()> {
    match format {
        Format::Json => output::json(&json!({ "objects": outcomes }))?,
        Format::Text => output::lines(outcomes.iter().flat_map(
            |Outcome {
                 named,
                 kind,
                 result,
                 notes,
             }| {
                std::iter::once(format!("{} {result}", named.shown(kind)))
                    .chain(notes.iter().map(|note| format!("  {note}")))
            },
        ))?,
    }
    match outcomes
        .iter()
        .filter(|outcome| outcome.result == "failed")
        .count()
    {
        0 => Ok(()),
        failed => Err(
            Error::new(format!("{failed} object(s) could not be created"))
                .hint("remove the cause, and run the command again"),
        ),
    }
}
