//! Creates, repairs and prunes a repository. This runs on the server, which lets no backup write to
//! it meanwhile.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytesize::ByteSize;
use keelson_volumes::copier::Key;
use rustic_core::repofile::{Chunker, KeyId, SnapshotFile};
use rustic_core::{
    ConfigOptions, FileType, KeyOptions, LimitOption, PruneOptions, RepairIndexOptions,
    WriteBackend as _,
};

use super::backend::{Backend, credentials, failure};
use crate::link::Link;

/// Files are stored in blobs of this length.
pub const CHUNK_BYTES: u64 = 1 << 20;
/// The size of a pack. Several packs are in memory at once, and a larger one would need a multipart
/// upload to S3.
const PACK: ByteSize = ByteSize::mib(6);

fn configuration() -> ConfigOptions {
    let mut options = ConfigOptions::default();
    // Chunks have a fixed size, since databases change files in place or append to them. Chunking
    // by content would only help with insertions, and `rustic_core` computes its tables anew for
    // each file.
    (options.set_chunker, options.set_chunk_size) =
        (Some(Chunker::FixedSize), Some(ByteSize(CHUNK_BYTES)));
    (options.set_datapack_size, options.set_datapack_growfactor) = (Some(PACK), Some(0));
    (options.set_treepack_size, options.set_treepack_growfactor) = (Some(PACK), Some(0));
    // `rustic_core` sets up a compressor for each blob, and at higher levels that takes longer than
    // compressing a small file.
    options.set_compression = Some(1);
    options
}

pub fn prepare(link: &Arc<Link>, key: &Key, password: &str) -> io::Result<bool> {
    let backend = Backend::new(link, 0);
    let unopened = backend.unopened()?;
    let repository = match unopened.config_id().map_err(failure)? {
        Some(_) => match backend.open(key) {
            Ok(repository) => repository,
            Err(_) => return link.check().map(|()| false),
        },
        None => unopened
            .init(&credentials(key)?, &KeyOptions::default(), &configuration())
            .map_err(failure)?,
    };
    // Only restic needs the password. Keelson has the master key.
    if repository
        .list::<KeyId>()
        .map_err(failure)?
        .next()
        .is_none()
    {
        repository
            .add_key(password, &KeyOptions::default())
            .map_err(failure)?;
    }
    // With a repaired index, the packs of an interrupted backup are not sent again, and data whose
    // pack has been lost is.
    let repair = || {
        repository
            .repair_index(&RepairIndexOptions::default(), false)
            .map_err(failure)
    };
    if repair().is_ok() {
        return Ok(true);
    }
    // An index only repeats the headers of its packs, from which it is built anew.
    let damaged = backend.hide_damaged_indexes(key)?;
    repair()?;
    damaged
        .iter()
        .try_for_each(|id| backend.remove(FileType::Index, id, false))
        .map_err(failure)?;
    Ok(true)
}

pub fn prune(
    link: &Arc<Link>,
    key: &Key,
    kept_tags: &BTreeSet<String>,
    may_repack: bool,
) -> io::Result<usize> {
    let repository = Backend::new(link, 0).open(key)?;
    let is_kept = |snapshot: &SnapshotFile| snapshot.tags.iter().any(|tag| kept_tags.contains(tag));
    let (kept, expired): (Vec<_>, Vec<_>) = repository
        .get_all_snapshots()
        .map_err(failure)?
        .into_iter()
        .partition(is_kept);
    if !expired.is_empty() {
        repository
            .delete_snapshots(&Vec::from_iter(expired.iter().map(|snapshot| snapshot.id)))
            .map_err(failure)?;
        let mut options = PruneOptions::default().instant_delete(true);
        if !may_repack {
            options.max_repack = LimitOption::Percentage(0);
        }
        repository
            .prune(&options, repository.prune_plan(&options).map_err(failure)?)
            .map_err(failure)?;
    }
    Ok(kept.len())
}
