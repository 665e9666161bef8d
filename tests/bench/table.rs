//! The result: a table in Markdown. `page.py` takes the figures of the manual from its rows.

struct Row {
    what: String,
    result: String,
}

#[derive(Default)]
pub struct Table {
    rows: Vec<Row>,
    /// What the next rows begin with.
    pub about: &'static str,
}

impl Table {
    /// Adds a row, and prints it at once so that long runs show progress.
    pub fn add(&mut self, what: impl Into<String>, result: impl Into<String>) {
        let row = Row {
            what: format!("{}{}", self.about, what.into()),
            result: result.into(),
        };
        println!("{}: {}", row.what, row.result);
        self.rows.push(row);
    }

    pub fn render(&self) -> String {
        let mut text = String::from("| measured | result |\n|---|---|\n");
        for row in &self.rows {
            text.push_str(&format!("| {} | {} |\n", row.what, row.result));
        }
        text
    }
}
