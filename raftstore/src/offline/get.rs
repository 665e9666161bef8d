//! Reads one key from a snapshot file, or from the data directory of a member that does not run.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::{ArgGroup, Args};
use keelson_grpc::etcdserverpb::RangeRequest;
use keelson_grpc::mvccpb::KeyValue;
use prost::Message as _;

use super::backup_file::Backup;
use super::recover::{CACHE, replay};
use crate::Error;
use crate::disk::{self, DataDirectory, StateDirectory};
use crate::journal::Journal;
use crate::mvcc::{self, Key};

#[derive(Args)]
#[command(group = ArgGroup::new("source").required(true).args(["data_dir", "snapshot"]))]
pub struct Options {
    /// Key to read
    key: String,
    /// Data directory of a stopped member. All of its log counts, also what was not committed
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Snapshot file
    #[arg(long, value_name = "FILE")]
    snapshot: Option<PathBuf>,
}

/// Returns the key's value as text, which is empty if the key does not exist.
pub fn get(options: &Options) -> Result<String, Error> {
    let value = match (&options.data_dir, &options.snapshot) {
        (Some(data_dir), _) => from_member(data_dir, &options.key)?,
        (None, Some(file)) => from_snapshot(file, &options.key)?,
        (None, None) => None,
    };
    Ok(String::from_utf8_lossy(&value.unwrap_or_default()).into_owned())
}

/// The log is applied to a copy of the state, so the member's own files stay as they are.
fn from_member(data_dir: &Path, key: &str) -> Result<Option<Bytes>, Error> {
    let refuse = |why: &str| Error::Options(format!("{} {why}", data_dir.display()));
    let directory =
        DataDirectory::take(data_dir)?.ok_or_else(|| refuse("is no member's data directory"))?;
    let mut states = StateDirectory::lock(directory, CACHE)?;
    let (_, reader) = Journal::salvage(&states.directory().log_path())?;
    let copy = states
        .open_copy()?
        .ok_or_else(|| refuse("has no room for a copy of the state"))?;
    let (writer, _) = replay(copy.storage.clone(), &reader)?;
    let applied = writer.state().applied_index();
    let logged = reader
        .last()?
        .and_then(|entry| entry.log_id)
        .map_or(0, |last| last.index);
    if applied == 0 || applied < logged {
        return Err(refuse("is damaged: its state is older than its log"));
    }
    let request = RangeRequest {
        key: key.to_owned().into(),
        ..RangeRequest::default()
    };
    match mvcc::range(writer.state(), &writer, &request) {
        Ok(mut response) => Ok(response.kvs.pop().map(|pair| pair.value)),
        Err(mvcc::Error::Disk(error)) => Err(error.into()),
        Err(mvcc::Error::Refused(_)) => Err(Error::Options("the key is not valid".to_owned())),
    }
}

fn from_snapshot(file: &Path, key: &str) -> Result<Option<Bytes>, Error> {
    let (mut backup, mut newest) = (Backup::open(file)?, KeyValue::default());
    while let Some((record, value)) = backup.next()? {
        if let Some(Key::Record(_)) = Key::decode(&record) {
            let pair = KeyValue::decode(value).map_err(disk::Error::from)?;
            if pair.key == key.as_bytes() && pair.mod_revision >= newest.mod_revision {
                newest = pair;
            }
        }
    }
    // Version 0 marks a deletion.
    Ok((newest.version != 0).then_some(newest.value))
}
