//! Knows which rows were acknowledged, and nothing of Keelson's records. It finds rows by searching
//! the machines' files.

use std::collections::BTreeSet;

use keelson_harness::{Machine, Result, require};

use crate::scenarios::disks::images_of;

/// Matches a row that is whole. Damage puts capitals into a row.
const PATTERN: &str = "row-[0-9]*-of-the-ledger";

pub type Rows = BTreeSet<String>;

#[derive(Default)]
pub struct Ledger {
    count: usize,
    /// The acknowledged rows that some disk must have.
    kept: Rows,
    /// The rows that a pod must find. They are the kept ones, except those that a person has chosen
    /// to do without.
    served: Rows,
}

/// Returns the rows in all images of a machine. The file behind a pool also has freed blocks, so
/// only what is in the pool counts.
pub fn rows_on(machine: &Machine) -> Result<Rows> {
    let images = format!(
        "find {} -name mounts -prune -o -type f -name filesystem -print",
        images_of(machine)
    );
    let found = machine.shell(&format!(
        "{images} 2>/dev/null | LC_ALL=C xargs -r grep -zaoh '{PATTERN}' | tr '\\0' '\\n' | sort -u"
    ))?;
    Ok(found.lines().map(str::to_owned).collect())
}

impl Ledger {
    pub fn next_row(&mut self) -> String {
        self.count += 1;
        format!("row-{}-of-the-ledger", self.count)
    }

    pub fn acknowledge(&mut self, row: &str) {
        self.kept.insert(row.to_owned());
        self.served.insert(row.to_owned());
    }

    /// Notes that a person goes on without this row, which must still be on some disk.
    pub fn do_without(&mut self, row: &str) {
        self.served.remove(row);
    }

    /// Notes that a person has wiped a machine, which may have had the rows that they had chosen to
    /// do without.
    pub fn forget_discarded(&mut self) {
        self.kept.clone_from(&self.served);
    }

    /// Notes that a disk which had this row was destroyed. The row is lost with it, unless the
    /// other machine has it.
    pub fn lose_unless_on(&mut self, row: &str, other: &Machine) -> Result<()> {
        if !rows_on(other)?.contains(row) {
            self.kept.remove(row);
            self.served.remove(row);
        }
        Ok(())
    }

    /// Checks the text that a pod finds in its volume.
    pub fn check_start(&self, found: &str) -> Result<()> {
        let missing = Vec::from_iter(
            self.served
                .iter()
                .filter(|row| !found.lines().any(|line| line == *row)),
        );
        require(
            missing.is_empty(),
            format!("a pod has started without {missing:?}"),
        )?;
        require(
            !found.contains(char::is_uppercase),
            format!("a pod has read damaged rows: {found}"),
        )
    }

    pub fn check_disks(&self, on_disks: &Rows) -> Result<()> {
        let lost = Vec::from_iter(self.kept.difference(on_disks));
        require(lost.is_empty(), format!("no disk has {lost:?}"))
    }
}
