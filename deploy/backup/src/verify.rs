//! Checks a backup whole: its archive, the store's snapshot, the CA and the keys, and that its
//! Secrets decrypt with those keys.
//!
//! The snapshot is checked by the `raftstore` binary and the Secrets by the `apiserver` binary,
//! which are what will read them.

use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use keelson_grpc::mvccpb::KeyValue;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::{files, host, pki};
use keelson_membership::keys;
use keelson_objects::meta;
use keelson_terminal::{Error, Result};
use serde::Deserialize;
use serde_json::Value;

use super::archive::{self, Index, Missing};
use super::passphrase::Passphrases;
use super::shelf::Shelf;
use super::snapshot::{self, Summary};
use super::volumes::Contents;
use super::workspace::Workspace;
use super::{contents, references};

/// An opened backup is seldom more than so many times as large as its file.
const EXPANSION: u64 = 12;
const NO_CONFIGURATION: &str =
    "it lacks the API server's encryption configuration, without which its Secrets cannot be read";

pub struct Verified {
    pub time: Timestamp,
    pub revision: i64,
    pub may_be_stale: bool,
    /// Its store has PersistentVolumes.
    pub has_volumes: bool,
    /// If it has data of volumes, which is not read here: what makes that partial.
    pub flaws_of_volumes: Option<Vec<String>>,
    /// What was checked, and what is missing.
    pub lines: Vec<String>,
}

/// What `apiserver check-encryption` prints.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Decryption {
    readable: u64,
    /// How many values were not checked because their KMS plugin does not respond here.
    unchecked: u64,
    unreadable: u64,
    reasons: Vec<String>,
    objects: Vec<String>,
}

pub async fn stored(
    layout: &Layout,
    shelf: &Shelf,
    name: &str,
    passphrases: &Passphrases,
) -> Result<Verified> {
    let workspace = open(layout, shelf, name, passphrases).await?;
    unpacked(&Layout::new(workspace.path()))
}

pub async fn open(
    layout: &Layout,
    shelf: &Shelf,
    name: &str,
    passphrases: &Passphrases,
) -> Result<Workspace> {
    let download = Workspace::anywhere(layout, 0)?;
    let file = shelf.fetch(name, download.path().join("fetched")).await?;
    let workspace = Workspace::anywhere(
        layout,
        file.metadata()
            .map_or(0, |file| file.len().saturating_mul(EXPANSION)),
    )?;
    let unpack = archive::unpack(&file, &workspace.path(), passphrases);
    unpack.map_err(|error| Error::file("open", Path::new(&shelf.location(name)), error))?;
    Ok(workspace)
}

pub fn unpacked(backup: &Layout) -> Result<Verified> {
    require_plain_files(backup.root())?;
    let index = Index::of_unpacked(backup.root())?;
    let cluster = Cluster::load(backup)?.filter(Cluster::is_server);
    let cluster = cluster.ok_or_else(|| {
        Error::new("it has no server's configuration, as `keelson backup` saves it")
    })?;
    let file = backup.root().join(archive::SNAPSHOT);
    let status = Command::new(host::component("raftstore")?)
        .args(["snapshot", "status"])
        .arg(&file)
        .output();
    let status = status.map_err(|error| Error::tried("run raftstore", error))?;
    if !status.status.success() {
        let said = String::from_utf8_lossy(&status.stderr)
            .replace(&format!("{}/", backup.root().display()), "");
        return Err(Error::new("the store's snapshot is not whole").quoting(&said));
    }
    let summary = snapshot::summary(&file)?;
    let authority = pki::verify(backup)?;
    keys::verify(backup)?;
    let config = encryption_config(backup, &cluster, index.as_ref())
        .ok_or_else(|| Error::new(NO_CONFIGURATION))?;
    let secrets = decrypt(&file, &summary, &config)?;
    // Format 1 has no time but that of the snapshot's file.
    let written = file
        .metadata()
        .and_then(|file| file.modified())
        .ok()
        .and_then(|time| time.try_into().ok());
    let time = index
        .as_ref()
        .map(|index| index.time)
        .or(written)
        .unwrap_or_default();
    let mut lines = vec![
        format!(
            "Taken:     {time:.0} on {}",
            cluster.node_names().first().map_or("", String::as_str)
        ),
        format!("Store:     whole, at revision {}", summary.revision),
        format!(
            "CA:        {}, with its key, valid until {}",
            authority.name,
            authority.ends.strftime("%F")
        ),
        format!("Secrets:   {secrets}"),
    ];
    lines.push(match &index {
        Some(_) => format!("Manifests: {}", files::names(&backup.manifests()).len()),
        None => "Manifests: none; the release that took it did not save them".to_owned(),
    });
    lines.extend(
        missing(&cluster, index.as_ref())
            .iter()
            .map(|it| format!("Missing:   {} ({})", it.path, it.reason)),
    );
    let may_be_stale = index.is_some_and(|index| index.may_be_stale);
    let volumes = Contents::of_unpacked(backup.root())?;
    let flaws_of_volumes =
        Some(volumes.flaws()).filter(|flaws| volumes.has_data() || !flaws.is_empty());
    Ok(Verified {
        flaws_of_volumes,
        time,
        revision: summary.revision,
        may_be_stale,
        has_volumes: summary.has_volumes(),
        lines,
    })
}

/// A restore takes nothing else, and a link would lead the checks out of the backup.
pub fn require_plain_files(path: &Path) -> Result<()> {
    let unreadable = |error| Error::file("read", path, error);
    let kind = path.symlink_metadata().map_err(unreadable)?.file_type();
    if kind.is_dir() {
        let mut entries = std::fs::read_dir(path).map_err(unreadable)?;
        return entries
            .try_for_each(|entry| require_plain_files(&entry.map_err(unreadable)?.path()));
    }
    let name = path.file_name().unwrap_or_default().display();
    if kind.is_file() {
        Ok(())
    } else {
        Err(Error::new(format!(
            "its {name} is neither a file nor a directory"
        )))
    }
}

/// The part of a path below the configuration directory. Format 1 does not say where that was.
fn within_configuration(path: &Path, index: Option<&Index>) -> Option<PathBuf> {
    let (path, own) = (contents::normalized(path), Layout::new("").configuration());
    let directory = match index {
        Some(index) => contents::normalized(&index.root.join(own)),
        None => path
            .ancestors()
            .find(|above| above.ends_with(&own))?
            .to_owned(),
    };
    path.strip_prefix(directory).ok().map(Path::to_owned)
}

pub fn missing(cluster: &Cluster, index: Option<&Index>) -> Vec<Missing> {
    if let Some(index) = index {
        return index.missing.clone();
    }
    let file = cluster
        .settings
        .as_ref()
        .and_then(|settings| Some(settings.file.as_ref()?.display().to_string()));
    let named = references::of_flags(cluster)
        .into_iter()
        .map(|(path, _)| path)
        .chain(file);
    let outside: std::collections::BTreeSet<String> = named
        .filter(|path| within_configuration(Path::new(path), None).is_none())
        .collect();
    let reason = "the release that took it saved only the configuration directory";
    outside
        .into_iter()
        .map(|path| Missing {
            path,
            reason: reason.to_owned(),
        })
        .collect()
}

/// The EncryptionConfiguration that the restored API server would use. None: it is the user's own,
/// and is not there.
fn encryption_config(backup: &Layout, cluster: &Cluster, index: Option<&Index>) -> Option<PathBuf> {
    let Some(path) = keys::users_configuration(cluster).map(Path::new) else {
        return Some(backup.encryption_config());
    };
    let held = match within_configuration(path, index) {
        Some(below) => backup.configuration().join(below),
        None => backup.root().join(contents::elsewhere(path)),
    };
    // With format 1 it was up to the user to keep it.
    [Some(held), index.is_none().then(|| path.to_owned())]
        .into_iter()
        .flatten()
        .find(|file| file.is_file())
}

/// Returns a namespace of an unpacked backup, and the objects in it.
pub fn objects_of_namespace(backup: &Layout, namespace: &str) -> Result<Vec<Value>> {
    require_plain_files(backup.root())?;
    let config = encryption_config(
        backup,
        &Cluster::demand(backup)?,
        Index::of_unpacked(backup.root())?.as_ref(),
    );
    let pairs = snapshot::of_namespace(&backup.root().join(archive::SNAPSHOT), namespace)?;
    let each = |send: &mut Sink<'_>| {
        pairs
            .into_iter()
            .try_for_each(send)
            .map_err(|error| Error::tried("run apiserver", error))
    };
    let decryption = check_encryption(
        &config.ok_or_else(|| Error::new(NO_CONFIGURATION))?,
        &["--objects"],
        each,
    )?;
    if decryption.unchecked > 0 {
        return Err(Error::new(
            "its Secrets need a KMS plugin that does not respond on this machine",
        ));
    }
    let parsed = decryption
        .objects
        .iter()
        .map(|json| serde_json::from_str(json))
        .collect::<Result<Vec<Value>, _>>();
    let mut objects =
        parsed.map_err(|error| Error::tried("read an object of the backup", error))?;
    // The key of a cluster-scoped custom resource has its plural where others have their namespace.
    objects.retain(|it| {
        meta::namespace(it) == namespace
            || (meta::api_version(it), meta::kind(it)) == ("v1", "Namespace")
    });
    Ok(objects)
}

/// Says how many Secrets of a snapshot can be read, and fails if one cannot.
pub fn decrypt(snapshot: &Path, summary: &Summary, config: &Path) -> Result<String> {
    Ok(
        match check_encryption(config, &[], |send| summary.each_secret(snapshot, send))? {
            Decryption {
                unchecked: 0,
                readable,
                ..
            } => format!("all {readable} can be read"),
            Decryption {
                unchecked,
                readable,
                ..
            } => {
                format!(
                    "{readable} can be read; {unchecked} are not checked, since their KMS plugin does not respond"
                )
            }
        },
    )
}

type Sink<'a> = dyn FnMut(KeyValue) -> std::io::Result<()> + 'a;

fn check_encryption(
    config: &Path,
    flags: &[&str],
    each: impl FnOnce(&mut Sink<'_>) -> Result<()>,
) -> Result<Decryption> {
    let failed = |error| Error::tried("run apiserver", error);
    let mut command = Command::new(host::component("apiserver")?);
    command.arg("check-encryption").arg(config).args(flags);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().map_err(failed)?;
    let mut input = BufWriter::new(child.stdin.take().expect("it is a pipe"));
    let mut send = |pair: KeyValue| {
        writeln!(
            input,
            "{} {}",
            STANDARD.encode(&pair.key),
            STANDARD.encode(&pair.value)
        )
    };
    let sent = each(&mut send).and_then(|()| input.flush().map_err(failed));
    drop(input);
    let output = child.wait_with_output().map_err(failed)?;
    if !output.status.success() {
        return Err(Error::new("its Secrets cannot be checked")
            .quoting(&String::from_utf8_lossy(&output.stderr)));
    }
    sent?;
    let result = serde_json::from_slice(&output.stdout).map_err(|error| failed(error.into()))?;
    match result {
        Decryption { unreadable: 0, .. } => Ok(result),
        Decryption {
            unreadable,
            reasons,
            ..
        } => {
            Err(Error::new(format!("{unreadable} object(s) cannot be decrypted")).listing(reasons))
        }
    }
}
