//! What the run on one cluster reports, and how two such reports become rows.

use std::fmt;

use keelson_harness::Result;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::cpu::Times;
use crate::table::Table;

#[derive(Serialize, Deserialize)]
pub enum Figure {
    Wait(Wait),
    Cost(Cost),
}

/// How long a workload took, and the CPU time that was used meanwhile.
#[derive(Serialize, Deserialize)]
pub struct Wait {
    pub seconds: f64,
    pub cpu: Times,
}

/// An amount of memory or CPU time, by the part of the node that takes it.
#[derive(Serialize, Deserialize)]
pub struct Cost {
    unit: String,
    parts: Vec<(String, f64)>,
}

impl Wait {
    pub async fn of(work: impl Future<Output = Result<()>>) -> Result<Wait> {
        let (before, begin) = (Times::now()?, std::time::Instant::now());
        work.await?;
        Ok(Wait {
            seconds: begin.elapsed().as_secs_f64(),
            cpu: Times::now()?.since(before),
        })
    }
}

impl Cost {
    pub fn new(unit: &str, parts: impl Iterator<Item = (&'static str, f64)>) -> Cost {
        Cost {
            unit: unit.to_owned(),
            parts: parts
                .map(|(name, amount)| (name.to_owned(), amount))
                .collect(),
        }
    }

    fn total(&self) -> f64 {
        self.parts.iter().map(|(_, amount)| amount).sum()
    }
}

impl Figure {
    /// Prints a line of JSON for the process outside the sandbox.
    pub fn report(&self, what: &str) {
        println!("{}", json!([what, self]));
    }

    pub fn add_rows(&self, what: &str, upstream: &Figure, table: &mut Table) {
        match (self, upstream) {
            (Figure::Wait(ours), Figure::Wait(theirs)) => {
                table.add(
                    what,
                    format!(
                        "{self}, upstream {upstream}, ratio {:.1}",
                        theirs.seconds / ours.seconds
                    ),
                );
                table.add(format!("{what}: CPU time"), ours.cpu.to_string());
                table.add(
                    format!("{what}: upstream's CPU time"),
                    theirs.cpu.to_string(),
                );
            }
            (Figure::Cost(ours), Figure::Cost(theirs)) => {
                table.add(what, self.to_string());
                table.add(
                    format!("{what}, upstream"),
                    format!("{upstream}; ratio {:.1}", theirs.total() / ours.total()),
                );
            }
            _ => unreachable!("both clusters go through the same steps"),
        }
    }
}

impl fmt::Display for Figure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Figure::Wait(wait) => write!(formatter, "{:.2} s", wait.seconds),
            Figure::Cost(cost) => {
                let parts = Vec::from_iter(
                    cost.parts
                        .iter()
                        .map(|(name, amount)| format!("{name} {amount:.1}")),
                );
                write!(
                    formatter,
                    "{:.1} {}: {}",
                    cost.total(),
                    cost.unit,
                    parts.join(", ")
                )
            }
        }
    }
}
