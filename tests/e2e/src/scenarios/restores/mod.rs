//! What a restore must bring back, and what it must not: hand-made volumes, running copies, and
//! revoked users.

mod hand_made;
mod revocations;
mod stopped_copies;

use keelson_harness::{Machine, Result, Scenario, program};
use serde_json::{Value, json};

use super::World;
use super::machines::IMAGE;

pub const SCENARIOS: [Scenario<World>; 4] = [
    Scenario::apart(
        "restores-of-hand-made-volumes",
        hand_made::are_copied_and_restored,
    )
    .slow(),
    Scenario::apart(
        "restores-of-copies-are-stopped",
        stopped_copies::until_they_are_started,
    )
    .slow(),
    Scenario::apart(
        "restores-keep-revocations",
        revocations::of_every_surviving_store,
    )
    .slow(),
    Scenario::apart(
        "restores-keep-nodes-revoked",
        revocations::of_nodes_and_from_witnesses,
    )
    .slow(),
];

/// A directory that all machines have. It has a passphrase, and takes the backups.
struct Safe(tempfile::TempDir);

impl Safe {
    fn new() -> Result<Safe> {
        let directory = tempfile::tempdir()?;
        std::fs::write(directory.path().join("word"), "a-long-passphrase")?;
        Ok(Safe(directory))
    }

    /// Replaces `$SAFE` with the directory.
    fn expand(&self, words: &str) -> String {
        words.replace("$SAFE", &self.0.path().to_string_lossy())
    }

    /// Runs `keelson` on a machine, and returns all that it prints.
    fn keelson(&self, machine: &Machine, words: &str) -> Result<String> {
        let (keelson, root) = (program("keelson")?, machine.cluster.root().display());
        machine.shell(&format!(
            "'{}' {} --root={root} 2>&1",
            keelson.display(),
            self.expand(words)
        ))
    }

    fn back_up(&self, machine: &Machine, name: &str) -> Result<String> {
        self.keelson(
            machine,
            &format!("backup $SAFE/{name} --volumes --max-pause=5m --passphrase-file=$SAFE/word"),
        )
    }

    fn restore(&self, machine: &Machine, name: &str, flags: &str) -> Result<String> {
        self.keelson(
            machine,
            &format!("restore $SAFE/{name} {flags} --passphrase-file=$SAFE/word"),
        )
    }
}

/// Returns the spec of a pod that runs a line of shell, and then waits.
fn pod_spec(line: &str) -> Value {
    let command = [
        "sh",
        "-c",
        &format!("trap exit TERM; {line}; sleep 1d & wait"),
    ];
    let container =
        json!({ "name": "main", "image": IMAGE, "imagePullPolicy": "Never", "command": command });
    json!({ "terminationGracePeriodSeconds": 0, "containers": [container] })
}

#[track_caller]
fn assert_says(said: &str, texts: &[&str]) {
    for text in texts {
        assert!(said.contains(text), "{text:?} is not in: {said}");
    }
}
