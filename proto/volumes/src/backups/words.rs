//! The wording of a claim's state, which all interfaces share.

use std::fmt::{self, Display, Formatter};

use crate::backups::ledger::Place;
use crate::backups::report::{Report, State};

impl Display for State {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, formatter)
    }
}

impl Display for Place {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.location)?;
        self.server
            .iter()
            .try_for_each(|server| write!(formatter, " on {server}"))
    }
}

/// Writes the rest of a sentence that begins with the claim's name.
impl Display for Report {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        let [taken, seen] =
            [self.taken, self.seen].map(|time| format!("{:.0}", time.unwrap_or_default()));
        let place = self
            .place
            .as_ref()
            .map(|place| format!(" in {place}"))
            .unwrap_or_default();
        let backup = match self.seen {
            Some(_) => format!("backup of {taken}{place} (checked at {seen})"),
            None => format!("backup of {taken}{place}"),
        };
        match self.state {
            State::NoData => write!(formatter, "has no volume to back up"),
            State::OptedOut => write!(formatter, "is left out of backups"),
            State::StandbyOnly => write!(formatter, "has a standby, and has never been backed up"),
            State::Verified => write!(formatter, "has a verified {backup}"),
            State::Saved => write!(formatter, "has a {backup}, which has not been read back"),
            State::Never => write!(
                formatter,
                "has no copy on another disk: it has never been backed up"
            ),
            State::SameDisk => write!(
                formatter,
                "has no copy on another disk: its {backup} is on the volume's disk"
            ),
            State::Old => write!(
                formatter,
                "has only a {backup}, which is more than two days old"
            ),
            State::Unchecked => write!(
                formatter,
                "has a {backup} whose place an earlier release did not record"
            ),
            State::Missing => write!(formatter, "has lost its {backup}"),
            State::Damaged => write!(formatter, "has a damaged {backup}"),
            State::Failed => {
                let last = self.taken.map_or("it has no backup".to_owned(), |_| {
                    format!("its last backup is of {taken}")
                });
                write!(
                    formatter,
                    "could not be backed up{place} at {seen} ({last})"
                )
            }
        }?;
        self.detail
            .iter()
            .try_for_each(|detail| write!(formatter, ": {detail}"))
    }
}

impl Report {
    /// Returns what to do about a warning or an error, and an empty text for any other state.
    pub fn advice(&self) -> &'static str {
        match self.state {
            State::NoData
            | State::OptedOut
            | State::StandbyOnly
            | State::Verified
            | State::Saved => "",
            State::Failed if self.is_scheduled => {
                "on a server, `keelson backup --now` tries again and shows the error"
            }
            State::Missing | State::Damaged if self.is_scheduled => {
                "check the destination, and take a new backup on a server: keelson backup --now"
            }
            State::Unchecked => "take a new backup, or check that one: keelson backup verify FILE",
            _ => {
                "on a server, back up to another disk: keelson backup DIRECTORY --every 6h. If the data needs no backup, annotate \
                 the claim with keelson.dev/backup=false"
            }
        }
    }
}
