//! What is known of each process's hangs: in a file, which commands can read while the API server
//! hangs, and a next supervisor too.

use std::path::PathBuf;
use std::time::Duration;

use jiff::Timestamp;
use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_machine::processes::Record;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::detector::STOPPED;
use super::threads::Sample;

/// A replacement is mentioned, and counts towards the back-off, for so long. It exceeds the longest
/// back-off.
const REMEMBERED: Duration = Duration::from_secs(2 * 3600);

/// Wakes the loop that publishes the notes.
pub(crate) static CHANGED: Notify = Notify::const_new();

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Note {
    /// The pid of a process that hangs, and what shows it.
    stall: Option<(i32, String)>,
    replacement: Option<Replacement>,
}

#[derive(Serialize, Deserialize)]
struct Replacement {
    /// Unix seconds.
    time: i64,
    reason: String,
    /// With those before it that were still remembered.
    count: u32,
}

impl Note {
    pub fn read(layout: &Layout, process: &str) -> Self {
        std::fs::read(layout.hangs(process))
            .ok()
            .and_then(|json| serde_json::from_slice(&json).ok())
            .unwrap_or_default()
    }

    fn recent_replacement(&self) -> Option<&Replacement> {
        self.replacement
            .as_ref()
            .filter(|it| Timestamp::now().as_second().abs_diff(it.time) < REMEMBERED.as_secs())
    }

    pub fn recent_replacements(&self) -> u32 {
        self.recent_replacement().map_or(0, |last| last.count)
    }

    pub fn set_stall(&mut self, layout: &Layout, process: &str, pid: i32, reason: Option<String>) {
        let stall = reason.map(|reason| (pid, reason));
        if self.stall == stall {
            return;
        }
        self.stall = stall;
        let json = serde_json::to_vec(self).expect("a note is always JSON");
        if let Err(error) = files::write_volatile(&layout.hangs(process), &json, 0o644) {
            tracing::warn!(process, %error, "`keelson status` will not show whether the process hangs");
        }
        CHANGED.notify_one();
    }

    pub fn replace(&mut self, layout: &Layout, process: &str, pid: i32, reason: &str) {
        let count = self.recent_replacements() + u32::from(reason != STOPPED);
        self.replacement = Some(Replacement {
            time: Timestamp::now().as_second(),
            reason: reason.to_owned(),
            count,
        });
        let dying = "it was killed, and is started again when the kernel has ended it";
        self.set_stall(layout, process, pid, Some(dying.to_owned()));
    }
}

fn threads_file(layout: &Layout, process: &str) -> PathBuf {
    layout.log(&format!("{process}.threads"))
}

/// Only those of a process's last hang are kept.
pub(super) fn keep_threads(layout: &Layout, process: &str, reason: &str, threads: &str) {
    let text = format!(
        "{:.0} {process} hangs: {reason}\n{threads}",
        Timestamp::now()
    );
    if let Err(error) =
        files::write_volatile(&threads_file(layout, process), text.as_bytes(), 0o600)
    {
        tracing::warn!(process, %error, "cannot keep what its threads were waiting for");
    }
}

/// One line for each process of this machine that hangs now. It begins with the name.
pub fn hanging(layout: &Layout) -> Vec<String> {
    let describe = |process: String| {
        let pid = Record::of_running(layout, &process)?.pid;
        let noted = Note::read(layout, &process)
            .stall
            .filter(|(of, _)| *of == pid)
            .map(|(_, reason)| reason);
        let reason =
            noted.or_else(|| Sample::take(pid).is_stopped().then(|| STOPPED.to_owned()))?;
        Some(format!("{process} hangs: {reason}"))
    };
    Record::names(layout)
        .into_iter()
        .filter_map(describe)
        .collect()
}

/// One line for each process that has lately been replaced because it hung.
pub fn replaced(layout: &Layout) -> Vec<String> {
    let describe = |process: String| {
        let (note, threads) = (Note::read(layout, &process), threads_file(layout, &process));
        let Replacement { time, reason, .. } = note.recent_replacement()?;
        let time = Timestamp::from_second(*time).ok()?;
        Some(format!(
            "{process} hung and was replaced at {time} ({reason}); see {}",
            threads.display()
        ))
    };
    Record::names(layout)
        .into_iter()
        .filter_map(describe)
        .collect()
}
