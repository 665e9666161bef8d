//! What the import tells the user before it changes anything.

use std::collections::{BTreeMap, BTreeSet};

use keelson_formats::terminal::quoted;
use keelson_terminal::{Error, Result, output};

#[derive(Debug, Default)]
pub struct Report {
    /// The paragraph that says what is going to happen.
    pub summary: Vec<String>,
    pub kept: Vec<String>,
    pub replaced: BTreeSet<String>,
    /// The settings that have no effect here, by the reason.
    pub moot: BTreeMap<&'static str, Vec<String>>,
    pub problems: BTreeSet<String>,
    /// What stops the import until the user accepts it, by its name for `--accept-loss`.
    pub losses: BTreeMap<String, BTreeSet<String>>,
}

impl Report {
    pub fn lose(&mut self, name: &str, what: impl Into<String>) {
        let all = self.losses.entry(name.to_owned()).or_default();
        all.insert(what.into());
    }

    pub fn print(&self) -> Result<()> {
        let moot = self.moot.iter();
        let moot = moot.map(|(why, names)| format!("{}: {why}", some_of(names)));
        let losses = self.losses.iter();
        let losses =
            losses.flat_map(|(name, all)| all.iter().map(move |it| format!("[{name}] {it}")));
        let mut lines = self.summary.clone();
        for (heading, items) in [
            ("Kept:", self.kept.clone()),
            (
                "Replaced by Keelson's own:",
                Vec::from_iter(self.replaced.clone()),
            ),
            ("Without effect here:", moot.collect()),
            (
                "Will not work as before:",
                Vec::from_iter(self.problems.clone()),
            ),
            ("Lost:", losses.collect()),
        ] {
            if !items.is_empty() {
                lines.extend([String::new(), heading.to_owned()]);
                lines.extend(items.iter().map(|item| format!("  - {item}")));
            }
        }
        lines.push(String::new());
        output::lines(lines)
    }

    /// Fails unless each loss is among the `accepted`.
    pub fn require_accepted(&self, accepted: &[String]) -> Result<()> {
        let open = self.losses.keys().filter(|name| !accepted.contains(name));
        let open = Vec::from_iter(open.cloned());
        if open.is_empty() {
            return Ok(());
        }
        Err(
            Error::new("the import would lose what is listed above, so nothing was changed").hint(
                format!(
                    "do as it says, or add --accept-loss {}",
                    quoted(open.join(","))
                ),
            ),
        )
    }
}

/// Joins the first few names with commas, and counts the rest.
pub fn some_of(names: &[String]) -> String {
    const SHOWN: usize = 8;
    match names.split_at_checked(SHOWN) {
        Some((shown, rest)) if !rest.is_empty() => {
            format!("{} and {} more", shown.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}
