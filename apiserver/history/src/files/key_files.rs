//! A copy of the keys beside the segments, for the day on which the store is restored from a backup
//! that lacks the later ones.
//!
//! Any one of the keys opens the copy, and nothing else does: a backup has one, and the directory
//! alone gives nothing away. A file is a count, a random key under each of that many keys, and all
//! the keys under the random one.

use std::io;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use super::Keys;
use super::with_extension;

pub(super) const EXTENSION: &str = "keys";
/// A key under another one: that one's ID, a nonce, the key and a tag.
const WRAPPED_BYTES: usize = 8 + 12 + 32 + 16;
const MAX_BYTES: u64 = 1 << 20;
/// That no present key opens. A restore of another backup may bring one.
const MAX_FOREIGN_KEY_FILES: usize = 16;

fn seal(keys: &Keys) -> Option<Vec<u8>> {
    let mut own = Keys::default();
    own.renew();
    let wrapped: Vec<Vec<u8>> = keys
        .each()
        .map(|key| key.encrypt(own.to_bytes()))
        .collect::<Option<_>>()?;
    Some(
        [
            &(wrapped.len() as u32).to_le_bytes()[..],
            &wrapped.concat(),
            &own.encrypt(keys.to_bytes())?,
        ]
        .concat(),
    )
}

fn open(path: &Path, known: &Keys) -> Option<Keys> {
    let file = path
        .metadata()
        .ok()
        .filter(|file| file.len() <= MAX_BYTES)
        .and_then(|_| std::fs::read(path).ok())?;
    let (count, rest) = file.split_first_chunk()?;
    let (wrapped, all) =
        rest.split_at_checked((u32::from_le_bytes(*count) as usize).checked_mul(WRAPPED_BYTES)?)?;
    let own = wrapped
        .chunks(WRAPPED_BYTES)
        .find_map(|wrapped| known.decrypt(wrapped))?;
    Some(Keys::from_bytes(&Keys::from_bytes(&own).decrypt(all)?))
}

/// The `known` keys, and after them all that they lead to.
pub fn recover(directory: &Path, known: &Keys) -> io::Result<Keys> {
    let (mut keys, mut closed) = (known.clone(), with_extension(directory, EXTENSION)?);
    while let Some((index, found)) = closed
        .iter()
        .enumerate()
        .find_map(|(index, path)| Some((index, open(path, &keys)?)))
    {
        keys.merge(&found);
        closed.swap_remove(index);
    }
    Ok(keys)
}

/// Returns when a copy of the keys is on the disk. They must include what [`recover`] finds, for it
/// replaces those files.
pub fn save(directory: &Path, keys: &Keys) -> io::Result<()> {
    let name = hex::encode(&Sha256::digest([&b"name"[..], &keys.to_bytes()].concat())[..8]);
    let path = directory.join(format!("{name}.{EXTENSION}"));
    // The file must open with every key, also the oldest, whose part of the file may be the damaged
    // one.
    if !keys.each().all(|key| open(&path, &key).is_some()) {
        keelson_files::Durable.write(
            &path,
            &seal(keys).ok_or_else(|| io::Error::other("no key"))?,
            0o600,
        )?;
    }
    let others = with_extension(directory, EXTENSION)?
        .into_iter()
        .filter(|other| *other != path);
    let (replaced, mut foreign): (Vec<PathBuf>, Vec<PathBuf>) =
        others.partition(|other| open(other, keys).is_some());
    foreign.sort_by_key(|path| {
        std::cmp::Reverse(path.metadata().and_then(|file| file.modified()).ok())
    });
    replaced
        .iter()
        .chain(foreign.iter().skip(MAX_FOREIGN_KEY_FILES))
        .try_for_each(std::fs::remove_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(all: &[u8]) -> Keys {
        Keys::from_bytes(&all.iter().flat_map(|byte| [*byte; 32]).collect::<Vec<_>>())
    }

    #[test]
    fn a_key_of_any_backup_brings_all_back_and_another_brings_none() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let start = |stored: &[u8]| {
            let all = recover(directory.path(), &keys(stored))?;
            save(directory.path(), &all)
                .map(|()| all.to_bytes().into_iter().step_by(32).collect::<Vec<_>>())
        };
        start(&[1])?;
        start(&[3, 2, 1])?;
        assert_eq!(start(&[1])?, [1, 3, 2]);
        start(&[4, 1, 3, 2])?;
        assert_eq!(start(&[9])?, [9]);
        assert_eq!(start(&[2])?, [2, 4, 1, 3]);
        assert_eq!(with_extension(directory.path(), EXTENSION)?.len(), 2);
        Ok(())
    }

    #[test]
    fn a_damaged_copy_gives_no_wrong_key_and_is_written_again() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        save(directory.path(), &keys(&[2, 1]))?;
        let path = with_extension(directory.path(), EXTENSION)?.remove(0);
        let whole = std::fs::read(&path)?;
        assert!(
            !whole
                .windows(8)
                .any(|part| part == [1; 8] || part == [2; 8])
        );
        for index in (0..whole.len()).step_by(3) {
            let mut damaged = whole.clone();
            damaged[index] ^= 0x80;
            std::fs::write(&path, damaged)?;
            assert!(
                [keys(&[1]), keys(&[1, 2])].contains(&recover(directory.path(), &keys(&[1]))?),
                "{index}"
            );
            save(directory.path(), &keys(&[2, 1]))?;
            assert!(
                recover(directory.path(), &keys(&[1]))? == keys(&[1, 2]),
                "{index}"
            );
        }
        Ok(())
    }
}
