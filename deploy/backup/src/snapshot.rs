//! The records in a snapshot file of the store. `raftstore snapshot status` has checked the file
//! before it is read here.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use bytes::Bytes;
use keelson_grpc::mvccpb::KeyValue;
use keelson_grpc::raft::{Record, StateHead};
use keelson_membership::keys;
use keelson_terminal::{Error, Result};
use prost::Message;

/// The magic and the format, before the records. Zeros and a checksum follow them.
const HEAD_BYTES: u64 = 12;
const SUM_BYTES: u64 = 32;
const MAX_RECORD_BYTES: usize = 16 << 20;
pub const VOLUMES: &str = "/registry/persistentvolumes/";
/// Stands for Secrets that are not encrypted.
const PLAIN: &str = "plain";

#[derive(Default)]
pub struct Summary {
    pub revision: i64,
    /// How the values of Secrets begin, also those of revisions that were replaced.
    pub encryption_keys: BTreeSet<String>,
    /// The last revision of each Secret, and of every other encrypted key.
    newest: HashMap<Bytes, i64>,
    /// The last revision of each PersistentVolume, and whether it exists at that.
    volumes: HashMap<Bytes, (i64, bool)>,
}

fn is_secret(pair: &KeyValue) -> bool {
    pair.key.starts_with(keys::SECRETS.as_bytes())
}

pub fn summary(file: &Path) -> Result<Summary> {
    let mut summary = Summary::default();
    summary.revision = each_pair(file, |pair| {
        let prefix = keys::prefix_of(&pair.value);
        if is_secret(&pair) || !prefix.is_empty() || summary.newest.contains_key(&pair.key) {
            let newest = summary
                .newest
                .entry(Bytes::copy_from_slice(&pair.key))
                .or_default();
            *newest = pair.mod_revision.max(*newest);
        }
        if pair.key.starts_with(VOLUMES.as_bytes()) {
            let newest = summary
                .volumes
                .entry(Bytes::copy_from_slice(&pair.key))
                .or_default();
            *newest = (pair.mod_revision, pair.version != 0).max(*newest);
        }
        if is_secret(&pair) && pair.version != 0 {
            summary.encryption_keys.insert(if prefix.is_empty() {
                PLAIN.to_owned()
            } else {
                prefix
            });
        }
        Ok(())
    })?;
    Ok(summary)
}

impl Summary {
    pub fn has_volumes(&self) -> bool {
        self.volumes.values().any(|(_, exists)| *exists)
    }

    /// Hands over the present values that an API server would have to decrypt.
    pub fn each_secret(
        &self,
        file: &Path,
        mut each: impl FnMut(KeyValue) -> io::Result<()>,
    ) -> Result<()> {
        // Version 0 marks a deletion.
        let is_present = |pair: &KeyValue| {
            pair.version != 0 && self.newest.get(&pair.key) == Some(&pair.mod_revision)
        };
        each_pair(file, |pair| {
            if is_present(&pair) {
                each(pair)
            } else {
                Ok(())
            }
        })
        .map(drop)
    }
}

/// Returns the present values of a namespace and of what is in it, apart from what expires by
/// itself, as Events do.
pub fn of_namespace(file: &Path, namespace: &str) -> Result<Vec<KeyValue>> {
    let mut pairs: BTreeMap<Bytes, KeyValue> = BTreeMap::new();
    each_pair(file, |pair| {
        let steps: Vec<&[u8]> = pair.key.split(|byte| *byte == b'/').collect();
        let is_its = matches!(steps[..], [_, _, b"namespaces", own] | [_, _, _, .., own, _] if own == namespace.as_bytes());
        if is_its
            && pairs
                .get(&pair.key)
                .is_none_or(|known| known.mod_revision < pair.mod_revision)
        {
            pairs.insert(pair.key.clone(), pair);
        }
        Ok(())
    })?;
    Ok(pairs
        .into_values()
        .filter(|pair| pair.version != 0 && pair.lease == 0)
        .collect())
}

/// The revisions of one key come in any order. Returns the snapshot's revision.
fn each_pair(file: &Path, mut each: impl FnMut(KeyValue) -> io::Result<()>) -> Result<i64> {
    let mut read = || {
        let file = File::open(file)?;
        let length = file.metadata()?.len().saturating_sub(SUM_BYTES);
        let (mut reader, mut revision) =
            (BufReader::with_capacity(1 << 20, file.take(length)), None);
        reader.read_exact(&mut [0; HEAD_BYTES as usize])?;
        while let Some(Record { key, value }) = next_record(&mut reader)? {
            match &key[..] {
                b"h" => revision = Some(StateHead::decode(value)?.revision),
                [b'r', ..] => each(KeyValue::decode(value)?)?,
                _ => {}
            }
        }
        revision.ok_or_else(|| io::Error::other("it has no header"))
    };
    read().map_err(|error| Error::tried("read the store's snapshot", error))
}

fn next_record(reader: &mut impl Read) -> io::Result<Option<Record>> {
    let (mut prefix, mut byte) = (Vec::new(), [0]);
    while prefix.len() < 5
        && prefix.last().is_none_or(|last| last & 0x80 != 0)
        && reader.read(&mut byte)? == 1
    {
        prefix.push(byte[0]);
    }
    if matches!(prefix[..], [] | [0]) {
        return Ok(None);
    }
    let length = prost::decode_length_delimiter(&prefix[..])?;
    if length > MAX_RECORD_BYTES {
        return Err(io::Error::other("a record is too large"));
    }
    let mut bytes = vec![0; length];
    reader.read_exact(&mut bytes)?;
    Ok(Some(Record::decode(Bytes::from(bytes))?))
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn snapshot() -> Vec<u8> {
        let mut bytes = b"KEELSNAP\0\0\0\x01".to_vec();
        let mut add = |key: &'static [u8], value: Vec<u8>| {
            bytes.extend(
                Record {
                    key: key.into(),
                    value: value.into(),
                }
                .encode_length_delimited_to_vec(),
            );
        };
        add(
            b"h",
            StateHead {
                revision: 9,
                ..StateHead::default()
            }
            .encode_to_vec(),
        );
        for (key, mod_revision, value) in [
            ("/registry/secrets/a/deleted", 2, "{}"),
            ("/registry/secrets/a/deleted", 3, ""),
            (
                "/registry/secrets/a/rotated",
                4,
                "k8s:enc:secretbox:v1:old:x",
            ),
            (
                "/registry/secrets/a/rotated",
                5,
                "k8s:enc:secretbox:v1:new:x",
            ),
            (
                "/registry/configmaps/a/encrypted",
                6,
                "k8s:enc:aesgcm:v1:own:x",
            ),
            ("/registry/configmaps/a/plain", 7, "{}"),
            ("/registry/configmaps/a/plain", 1, "{}"),
            ("/registry/namespaces/a", 8, "{}"),
            ("/registry/configmaps/namespaces/a", 9, "{}"),
        ] {
            let version = i64::from(!value.is_empty());
            let pair = KeyValue {
                key: key.into(),
                value: value.into(),
                mod_revision,
                version,
                ..Default::default()
            };
            add(b"r", pair.encode_to_vec());
        }
        [bytes, vec![0; 7], vec![0xff; 32]].concat()
    }

    #[test]
    fn only_present_values_are_checked_and_every_key_is_named() -> Result<()> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, snapshot()).expect("written");
        let (summary, mut revisions) = (summary(file.path())?, Vec::new());
        summary.each_secret(file.path(), |pair| {
            revisions.push(pair.mod_revision);
            Ok(())
        })?;
        assert_eq!((summary.revision, revisions), (9, vec![5, 6]));
        let expected = [
            "k8s:enc:secretbox:v1:new:",
            "k8s:enc:secretbox:v1:old:",
            "plain",
        ];
        assert_eq!(Vec::from_iter(summary.encryption_keys), expected);
        Ok(())
    }

    #[test]
    fn a_namespace_has_the_newest_revision_of_each_of_its_objects() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, snapshot()).expect("written");
        let pairs = of_namespace(file.path(), "a").expect("read");
        assert_eq!(
            Vec::from_iter(pairs.iter().map(|pair| pair.mod_revision)),
            [6, 7, 8, 5]
        );
    }

    #[test]
    fn any_bytes_are_read_or_refused() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let mut random = rand::rngs::StdRng::seed_from_u64(2);
        for _ in 0..1000 {
            let mut bytes = snapshot();
            let at = random.random_range(0..bytes.len());
            bytes[at] = random.random();
            bytes.truncate(random.random_range(at..bytes.len() * 2));
            std::fs::write(&file, bytes).expect("written");
            assert!(summary(file.path()).map_or(0, |summary| summary.newest.len()) <= 6);
        }
    }
}
