//! The backup to go back to when the store cannot be used.

use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use keelson_formats::terminal::quoted;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::{files, kept};
use keelson_membership::incarnation;
use keelson_terminal::{Error, Result, in_time};

use crate::catalog::Catalog;
use crate::passphrase::Passphrases;
use crate::schedule::record::{self, View};
use crate::{Schedule, Shelf, local, verify};

/// How many scheduled backups are tried at most, since they may have to be downloaded.
const MAX_TRIED: usize = 5;
const LIST_TIMEOUT: Duration = Duration::from_secs(20);
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(600);

pub struct Good {
    /// A path, or an s3:// URL.
    pub location: String,
    pub time: Timestamp,
    /// For a shell of root's on this machine. It stops what runs of the cluster, and deletes
    /// nothing.
    pub restore_command: String,
    revision: i64,
    flaws_of_volumes: Option<Vec<String>>,
    /// Why newer ones were passed over. The cause may pass, or be mended.
    passed_over: Vec<String>,
}

impl Good {
    /// A sentence that ends in the command.
    pub fn advice(&self) -> String {
        let Good {
            location,
            time,
            restore_command,
            ..
        } = self;
        let passed_over: String = self
            .passed_over
            .iter()
            .map(|why| format!(" Passed over: {why}."))
            .collect();
        let (what, volumes) = match self.flaws_of_volumes.as_deref() {
            None => ("good backup", String::new()),
            Some([]) => (
                "backup with a good store",
                " Its volumes were not read: `keelson backup verify` does that.".to_owned(),
            ),
            Some([flaw, ..]) => (
                "backup with a good store",
                format!(" It is partial, so take lost volumes from an earlier one: {flaw}."),
            ),
        };
        format!(
            "the newest {what} is {location}, taken {time:.0} ({}).{volumes}{passed_over} To restore it: {restore_command}",
            local::age(*time)
        )
    }
}

/// Returns the newest backup that verifies, among this server's local backups, its scheduled
/// backups and the backup of its last upgrade. The store need not be running.
pub async fn newest_good(layout: &Layout) -> Result<Good> {
    let (mut good, mut failures) = (None, Vec::new());
    let own = local::list(layout).inspect_err(|error| failures.push(error.to_string()));
    for backup in own.unwrap_or_default().iter().rev() {
        good = of_file(layout, &backup.file, &mut failures).await;
        if good.is_some() {
            break;
        }
    }
    // Times only save work. Revisions decide, since the clock may have jumped.
    let is_later = |good: &Option<Good>, time: Option<Timestamp>| {
        time.is_some_and(|time| {
            good.as_ref()
                .is_none_or(|good| time >= good.time || good.time > Timestamp::now())
        })
    };
    let newer = |one: Option<Good>, other: Option<Good>| {
        one.into_iter()
            .chain(other)
            .max_by_key(|good| good.revision)
    };
    let of_upgrade = kept::backup(layout);
    let written = of_upgrade.metadata().and_then(|file| file.modified());
    if is_later(&good, written.ok().and_then(|time| time.try_into().ok())) {
        good = newer(good, of_file(layout, &of_upgrade, &mut failures).await);
    }
    // A schedule of the previous release is in the cluster's record only once a store has run.
    let mut schedules = View::cached(layout).record.schedules;
    let earlier = record::read_own_file(layout)
        .ok()
        .flatten()
        .filter(|earlier| earlier.name.is_empty());
    let own_name = Cluster::demand(layout)
        .map(|cluster| cluster.node_names().remove(0))
        .unwrap_or_default();
    schedules.extend(earlier.map(|earlier| Schedule {
        name: own_name,
        ..earlier
    }));
    for schedule in schedules.iter().filter(|schedule| !schedule.is_locked) {
        if is_later(&good, schedule.state.last_good.or(Some(Timestamp::MAX))) {
            good = newer(good, scheduled(layout, schedule, &mut failures).await);
        }
    }
    match good {
        Some(good) => Ok(Good {
            passed_over: failures,
            ..good
        }),
        None => Err(Error::new("this server has no backup that verifies").listing(failures)),
    }
}

async fn of_file(layout: &Layout, file: &Path, failures: &mut Vec<String>) -> Option<Good> {
    let shelf = Shelf::Directory(file.parent()?.to_owned());
    verified(
        layout,
        &shelf,
        file.file_name()?.to_str()?,
        None,
        Vec::new(),
        "",
        failures,
    )
    .await
}

async fn scheduled(
    layout: &Layout,
    schedule: &Schedule,
    failures: &mut Vec<String>,
) -> Option<Good> {
    let (mut flags, mut notes) = (Vec::new(), Vec::new());
    if let Shelf::S3(bucket) = &schedule.shelf {
        flags = bucket.flags();
        notes.extend(
            bucket
                .has_stored_keys()
                .then_some("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY must be set"),
        );
    }
    if let Some(passphrase) = &schedule.passphrase {
        let has_it = |file: &&Path| {
            file.is_file()
                && files::text(file).is_ok_and(|text| text.lines().next() == Some(passphrase))
        };
        let file = schedule.passphrase_file.as_deref().filter(has_it);
        notes.extend(file.is_none().then_some("type the passphrase, then Ctrl-D"));
        flags.push((
            "--passphrase-file",
            file.map_or("/dev/stdin".to_owned(), |file| file.display().to_string()),
        ));
    }
    let note = if notes.is_empty() {
        String::new()
    } else {
        format!(
            "  # {} (see {})",
            notes.join("; "),
            record::view_file(layout).display()
        )
    };
    let names = in_time("list the backups", LIST_TIMEOUT, schedule.taken()).await;
    let names = names
        .inspect_err(|error| failures.push(error.to_string()))
        .ok()?;
    let (catalog, own) = (
        Catalog::load(layout, &schedule.shelf, &schedule.name),
        incarnation::cluster_id(layout).ok(),
    );
    let may_be_own = |name: &&String| {
        catalog
            .summary(name)
            .zip(own.as_ref())
            .is_none_or(|(it, own)| it.cluster == *own)
    };
    for name in names.iter().rev().filter(may_be_own).take(MAX_TRIED) {
        let checked = verified(
            layout,
            &schedule.shelf,
            name,
            schedule.passphrase.as_deref(),
            flags.clone(),
            &note,
            failures,
        );
        if let Some(good) = tokio::time::timeout(DOWNLOAD_TIMEOUT, checked).await.ok()? {
            return Some(good);
        }
    }
    None
}

async fn verified(
    layout: &Layout,
    shelf: &Shelf,
    name: &str,
    passphrase: Option<&str>,
    flags: Vec<(&str, String)>,
    note: &str,
    failures: &mut Vec<String>,
) -> Option<Good> {
    let (verified, location) = (
        verify::stored(layout, shelf, name, &Passphrases::exactly(passphrase)).await,
        shelf.location(name),
    );
    let verified = verified
        .inspect_err(|error| failures.push(format!("{name}: {error}")))
        .ok()?;
    let restore_command = restore_command(layout, &location, &flags) + note;
    Some(Good {
        location,
        time: verified.time,
        restore_command,
        revision: verified.revision,
        flaws_of_volumes: verified.flaws_of_volumes,
        passed_over: Vec::new(),
    })
}

fn restore_command(layout: &Layout, location: &str, flags: &[(&str, String)]) -> String {
    let root = quoted(layout.root().display());
    let root = if root == "/" {
        String::new()
    } else {
        format!(" --root {root}")
    };
    let flags: String = flags
        .iter()
        .map(|(flag, value)| {
            if value.is_empty() {
                format!(" {flag}")
            } else {
                format!(" {flag} {}", quoted(value))
            }
        })
        .collect();
    format!(
        "keelson down{root} && keelson restore --replace {}{flags}{root}",
        quoted(location)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_can_be_pasted() {
        let flags = [
            ("--s3-instance-role", String::new()),
            ("--passphrase-file", "/etc/keelson/words".to_owned()),
        ];
        assert_eq!(
            restore_command(&Layout::new("/"), "s3://b/it's here", &flags),
            "keelson down && keelson restore --replace 's3://b/it'\\''s here' \
             --s3-instance-role --passphrase-file /etc/keelson/words"
        );
    }
}
