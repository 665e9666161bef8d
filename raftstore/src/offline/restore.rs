//! A backup becomes the data directory of a member of a new cluster.
//!
//! Each member of the new cluster is restored from the same file with the same `--initial-cluster`.
//! The ids depend on the members' URLs, the token and the file, so a member of the cluster that the
//! backup is from belongs to another. Revisions are kept. A client that had seen later ones would
//! see time run backwards: `--bump-revision` goes on from a higher one, and `--mark-compacted` has
//! every watch and every list by revision from before begin anew, as in etcd.

use std::path::{Path, PathBuf};

use clap::Args;
use keelson_grpc::raft as wire;
use keelson_grpc::raft::JournalFrame;
use prost::Message as _;

use super::backup_file::Backup;
use super::id;
use crate::Error;
use crate::bootstrap::parse_initial_cluster;
use crate::disk::{DataDirectory, Filler, Identity};
use crate::journal::Journal;
use crate::mvcc::{Digest, Key};

const CACHE: u64 = 24 << 20;

#[derive(Args)]
pub struct Options {
    /// Snapshot file to restore
    file: PathBuf,
    /// Name of this member in --initial-cluster
    #[arg(long, default_value = "default")]
    name: String,
    /// Data directory of this member, which must be empty or absent
    #[arg(long)]
    data_dir: PathBuf,
    /// All members of the new cluster: NAME=PEER_URL,...
    #[arg(long)]
    initial_cluster: String,
    /// Token that distinguishes this cluster from others with the same URLs and snapshot
    #[arg(long, default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// Raise the snapshot's revision by this amount
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(i64).range(0..=1 << 60))]
    bump_revision: i64,
    /// Treat all earlier revisions as compacted, so that clients that have seen a later state list
    /// again
    #[arg(long, requires = "bump_revision")]
    mark_compacted: bool,
}

/// What a backup holds, in lines.
pub fn status(file: &Path) -> Result<String, Error> {
    let mut backup = Backup::open(file)?;
    let (mut revision, mut compacted, mut records, mut index) = (0, 0, 0_u64, 0);
    while let Some((key, value)) = backup.next()? {
        match Key::decode(&key) {
            Some(Key::Head) => {
                let head = wire::StateHead::decode(value).map_err(crate::disk::Error::from)?;
                (revision, compacted) = (head.revision, head.compacted);
                index = head.applied.map_or(0, |applied| applied.index);
            }
            Some(Key::Record(_)) => records += 1,
            _ => {}
        }
    }
    let sum: String = backup
        .sum
        .iter()
        .take(4)
        .map(|byte| format!("{byte:02x}"))
        .collect();
    Ok(format!(
        "HASH       REVISION   COMPACTED  RAFT INDEX   RECORDS       SIZE\n{sum:<10} {revision:<10} {compacted:<10} \
         {index:<12} {records:<13} {:.1} MiB",
        backup.bytes as f64 / f64::from(1 << 20)
    ))
}

pub fn restore(options: &Options) -> Result<String, Error> {
    let peers = parse_initial_cluster(&options.initial_cluster)?;
    let mut backup = Backup::open(&options.file)?;
    let token = options.initial_cluster_token.as_bytes();
    let mut nodes: Vec<wire::Node> = Vec::new();
    for peer in peers {
        let urls = peer.urls.join(",");
        let id = id(&[b"restored", urls.as_bytes(), token, &backup.sum]);
        nodes.push(wire::Node {
            id,
            name: peer.name,
            peer_urls: peer.urls,
        });
    }
    nodes.sort_by_key(|node| node.id);
    let ids: Vec<u64> = nodes.iter().map(|node| node.id).collect();
    let own = nodes
        .iter()
        .find(|node| node.name == options.name)
        .map(|node| node.id)
        .ok_or_else(|| {
            Error::Options(format!(
                "--initial-cluster has no member {:?}, the value of --name",
                options.name
            ))
        })?;
    let all: Vec<[u8; 8]> = ids.iter().map(|id| id.to_be_bytes()).collect();
    let cluster_id = super::hash_id(all.iter().map(<[u8; 8]>::as_slice));
    let identity = Identity {
        cluster_id,
        member_id: own,
        name: options.name.clone(),
    };
    let directory = DataDirectory::begin_restore(&options.data_dir, &identity)?;

    // As after an election in term 1 that has committed the members and nothing else.
    let begun = wire::LogId { term: 1, index: 1 };
    let state = directory.open_state(CACHE)?;
    let mut filler = Filler::new(&state);
    let (mut head, mut digest) = (None, Digest::default());
    while let Some((key, value)) = backup.next()? {
        match Key::decode(&key) {
            Some(Key::Record(_) | Key::Lease(_)) => {
                digest += Digest::of(&key, &value);
                filler.put(key, value)?;
            }
            Some(Key::Head) => {
                head = Some(wire::StateHead::decode(value).map_err(crate::disk::Error::from)?)
            }
            // Members and their alarms were the old cluster's; how far its disks were compacted,
            // too.
            _ => {}
        }
    }
    let mut head =
        head.ok_or_else(|| Error::Options(format!("{} has no header", options.file.display())))?;
    head.applied = Some(begun);
    head.revision += options.bump_revision;
    if options.mark_compacted {
        head.compacted = head.revision;
    }
    let membership = wire::Membership {
        voters: vec![wire::VoterSet { ids: ids.clone() }],
        nodes,
    };
    let membership = wire::StoredMembership {
        log_id: Some(begun),
        membership: Some(membership),
    };
    let (key, membership) = (Key::Membership.encode(), membership.encode_to_vec());
    digest += Digest::of(&key, &membership);
    filler.put(key, membership.into())?;
    filler.put(
        Key::Head.encode(),
        Digest::encode_head(Some(digest), &head).into(),
    )?;
    filler.finish()?;
    let mut journal = Journal::open(&directory.log_path())?;
    let vote = wire::Vote {
        term: 1,
        node: ids[0],
        committed: false,
    };
    journal.write(JournalFrame {
        vote: Some(vote),
        committed: Some(begun),
        purged: Some(begun),
        ..Default::default()
    })?;
    directory.finish_restore()?;
    Ok(format!(
        "Restored {} at revision {} as {own:x} of the new cluster {cluster_id:x}.\nRestore every other member from the \
         same file with the same --initial-cluster, then start them with it.",
        options.name, head.revision
    ))
}
