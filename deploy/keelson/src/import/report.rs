//! What the import tells the user before it changes anything.

use std::collections::BTreeSet;

use keelson_terminal::{Result, output};

#[derive(Debug, Default)]
pub struct Report {
    /// The paragraph that says what is going to happen.
    pub summary: Vec<String>,
    pub kept: Vec<String>,
    pub replaced: BTreeSet<String>,
    pub problems: BTreeSet<String>,
}

impl Report {
    pub fn print(&self) -> Result<()> {
        let mut lines = self.summary.clone();
        for (heading, items) in [
            ("Kept:", Vec::from_iter(&self.kept)),
            ("Replaced by Keelson's own:", Vec::from_iter(&self.replaced)),
            ("Will not work as before:", Vec::from_iter(&self.problems)),
        ] {
            if !items.is_empty() {
                lines.extend([String::new(), heading.to_owned()]);
                lines.extend(items.iter().map(|item| format!("  - {item}")));
            }
        }
        lines.push(String::new());
        output::lines(lines)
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
