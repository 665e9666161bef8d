//! Snapshot files of the store. The `raftstore` binary knows their format.

use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use keelson_grpc::etcdserverpb::SnapshotRequest;
use keelson_grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_terminal::{Error, Result, in_time};

use super::Access;
use super::access::refused;
use crate::{files, host};

/// A member that sends nothing of its snapshot for so long has stopped.
const SILENCE: Duration = Duration::from_secs(120);

/// Runs the `raftstore` binary, and returns what it prints.
pub fn raftstore(arguments: &[String]) -> Result<String> {
    let binary = host::component("raftstore")?;
    let output = Command::new(&binary).args(arguments).output();
    let output = output.map_err(|error| Error::file("run", &binary, error))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(Error::new(
        said.trim().trim_start_matches("raftstore: ").to_owned(),
    ))
}

/// Writes a snapshot, checks it, and says what is in it.
pub async fn download(access: &Access, file: &Path) -> Result<String> {
    let mut client = MaintenanceClient::new(access.any().await?);
    let what = "take a backup";
    let mut blobs = client
        .snapshot(SnapshotRequest {})
        .await
        .map_err(|status| refused(what, &status))?
        .into_inner();
    let io = |error: std::io::Error| Error::file("write", file, error);
    let mut out = std::io::BufWriter::new(files::draft(file, 0o600)?);
    while let Some(blob) = in_time(what, SILENCE, blobs.message()).await? {
        out.write_all(&blob.blob).map_err(io)?;
    }
    out.into_inner()
        .map_err(|error| io(error.into_error()))?
        .commit()
        .map_err(io)?;
    snapshot_status(file)
}

/// Checks the file, and says what is in it.
pub fn snapshot_status(file: &Path) -> Result<String> {
    raftstore(&[
        "snapshot".to_owned(),
        "status".to_owned(),
        file.display().to_string(),
    ])
}

/// Checks a snapshot, and returns its hash and its revision.
pub fn hash_and_revision(file: &Path) -> Result<(String, u64)> {
    let table = snapshot_status(file)?;
    let mut rows = table
        .lines()
        .skip_while(|row| !row.starts_with("HASH"))
        .skip(1)
        .map(str::split_whitespace);
    let found = rows
        .next()
        .and_then(|mut row| Some((row.next()?.to_owned(), row.next()?.parse().ok()?)));
    found
        .ok_or_else(|| Error::new("raftstore does not say the snapshot's revision").quoting(&table))
}

/// The arguments of `raftstore snapshot restore`.
pub struct Restore<'a> {
    pub file: &'a Path,
    pub data_dir: &'a Path,
    pub name: &'a str,
    pub initial_cluster: &'a str,
    pub initial_cluster_token: &'a str,
}

impl Restore<'_> {
    /// Makes the member's data directory, at a revision that is higher by `bump`. Returns what
    /// `raftstore` prints.
    pub fn run(&self, bump: u64) -> Result<String> {
        let mut arguments = vec![
            "snapshot".to_owned(),
            "restore".to_owned(),
            self.file.display().to_string(),
            format!("--data-dir={}", self.data_dir.display()),
            format!("--name={}", self.name),
            format!("--initial-cluster={}", self.initial_cluster),
            format!("--initial-cluster-token={}", self.initial_cluster_token),
        ];
        if bump > 0 {
            arguments.extend([
                format!("--bump-revision={bump}"),
                "--mark-compacted".to_owned(),
            ]);
        }
        raftstore(&arguments)
    }
}

/// Makes the only member of a new store, at a revision that is higher by `bump`.
pub fn restore_alone(
    file: &Path,
    data_dir: &Path,
    name: &str,
    peer_url: &str,
    bump: u64,
) -> Result<()> {
    let initial_cluster = &format!("{name}={peer_url}");
    // Members that joined an earlier restore of the same file are strangers to this one.
    let initial_cluster_token = &rand::random::<u64>().to_string();
    Restore {
        file,
        data_dir,
        name,
        initial_cluster,
        initial_cluster_token,
    }
    .run(bump)
    .map(drop)
}
