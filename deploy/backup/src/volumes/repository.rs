//! Carries out a copier's requests for the files of one repository, as far as it has the right to
//! them.

use std::collections::BTreeSet;

use aws_lc_rs::digest;
use keelson_terminal::{Error, Result};
use keelson_volumes::copier::{File, Kind, Request};

use crate::objects::Objects;

/// The name of the file that marks a repository, or the blob of an image, in which damage has been
/// found.
pub const DAMAGED: &str = "damaged";
/// The size of the smallest pack, which ends in its header's nonce, tag and length. `rustic_core`
/// fails at a shorter file, which has no data.
const MIN_PACK_BYTES: u64 = 36;

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub enum Rights {
    /// The copier may read all but the key files, with which a node could guess at the passphrase.
    Read,
    /// The copier may also add files. Their names are their hashes, so it can replace none.
    Append,
    /// The copier may do anything. Only a copier on this machine gets this.
    All,
}

pub struct Repository<'a> {
    objects: &'a Objects<'a>,
    path: String,
    pub rights: Rights,
    /// The packs that copiers have been told of, or have written.
    known_packs: BTreeSet<String>,
}

fn directory(kind: Kind) -> &'static str {
    match kind {
        Kind::Snapshot => "snapshots",
        Kind::Index => "index",
        Kind::Pack => "data",
        Kind::Key => "keys",
        Kind::Config => "config",
    }
}

fn is_id(text: &str) -> bool {
    text.len() == 64
        && text
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn is_named_by_hash(file: &File, content: &[u8]) -> bool {
    file.id == hex::encode(digest::digest(&digest::SHA256, content))
}

fn needed_rights(request: &Request, payload: &[u8]) -> Rights {
    match request {
        Request::List(kind) | Request::Read(File { kind, .. }, _) if *kind != Kind::Key => {
            Rights::Read
        }
        Request::Write(file)
            if !matches!(file.kind, Kind::Key | Kind::Config)
                && is_named_by_hash(file, payload) =>
        {
            Rights::Append
        }
        _ => Rights::All,
    }
}

impl<'a> Repository<'a> {
    pub fn new(objects: &'a Objects<'a>, path: &str, rights: Rights) -> Repository<'a> {
        Repository {
            objects,
            path: path.to_owned(),
            rights,
            known_packs: BTreeSet::new(),
        }
    }

    /// Carries out a request. Returns the listed files, and the content of a file that was read.
    pub async fn serve(
        &mut self,
        request: Request,
        payload: Vec<u8>,
    ) -> Result<(Vec<(String, u64)>, Vec<u8>)> {
        if needed_rights(&request, &payload) > self.rights {
            return Err(Error::new(
                "the node has asked for more than it may do with its repository",
            ));
        }
        let (mut files, mut content) = (Vec::new(), Vec::new());
        match request {
            Request::List(kind) => {
                files = self.list(kind).await?;
                self.known_packs.extend(
                    files
                        .iter()
                        .filter(|_| kind == Kind::Pack)
                        .map(|(id, _)| id.clone()),
                );
            }
            Request::Read(file, range) => {
                let name = self.name(&file)?;
                content = match self.objects.read(&name, range).await {
                    // A lost pack costs the files in it, and does not end the job.
                    Err(_) if file.kind == Kind::Pack && self.is_lost(&name).await? => Vec::new(),
                    content => content?,
                };
            }
            Request::Write(file) => {
                self.objects.write(&self.name(&file)?, payload).await?;
                self.known_packs
                    .extend((file.kind == Kind::Pack).then_some(file.id));
            }
            Request::Remove(file) => self.objects.remove(&self.name(&file)?).await?,
        }
        Ok((files, content))
    }

    /// Returns true if the file is gone from a repository that is still there.
    async fn is_lost(&self, name: &str) -> Result<bool> {
        Ok(self.objects.list(name).await?.is_empty() && !self.list(Kind::Config).await?.is_empty())
    }

    pub async fn is_intact(&self, pack: &str) -> Result<bool> {
        let file = File {
            kind: Kind::Pack,
            id: pack.to_owned(),
        };
        Ok(is_named_by_hash(
            &file,
            &self
                .objects
                .read(&self.name(&file)?, Some(0..u64::MAX))
                .await?,
        ))
    }

    /// Marks the repository as damaged, so that the next backup begins another one. A backup in
    /// this one would share the damaged data, and earlier backups need the repository as it is.
    pub async fn retire(&self) -> Result<()> {
        self.objects
            .write(&format!("{}/{DAMAGED}", self.path), Vec::new())
            .await
    }

    /// Returns the path of the repository that takes a volume's backups: `first`, or its successor
    /// `first~NUMBER`.
    pub async fn current(
        objects: &Objects<'_>,
        existing: &[String],
        first: &str,
    ) -> Result<String> {
        let path = |number: u32| {
            if number == 1 {
                first.to_owned()
            } else {
                format!("{first}~{number}")
            }
        };
        let numbers = existing.iter().filter_map(|path| {
            path.strip_prefix(first)?
                .strip_prefix('~')?
                .parse::<u32>()
                .ok()
        });
        let latest = numbers.max().unwrap_or(1);
        let is_retired = !objects
            .list(&format!("{}/{DAMAGED}", path(latest)))
            .await?
            .is_empty();
        Ok(path(latest.saturating_add(is_retired.into())))
    }

    fn name(&self, File { kind, id }: &File) -> Result<String> {
        let directory = format!("{}/{}", self.path, directory(*kind));
        match kind {
            Kind::Config => Ok(directory),
            _ if !is_id(id) => Err(Error::new(
                "the node has asked for a file whose name is no hash",
            )),
            Kind::Pack => Ok(format!("{directory}/{}/{id}", &id[..2])),
            _ => Ok(format!("{directory}/{id}")),
        }
    }

    pub async fn list(&self, kind: Kind) -> Result<Vec<(String, u64)>> {
        let files = self
            .objects
            .list(&format!("{}/{}", self.path, directory(kind)))
            .await?;
        let with_id = |(name, size): (String, u64)| {
            let id = if kind == Kind::Config {
                "0".repeat(64)
            } else {
                name.rsplit('/').next()?.to_owned()
            };
            let file = File { kind, id };
            (self.name(&file).ok()? == name).then_some((file.id, size))
        };
        Ok(files
            .into_iter()
            .filter(|(_, size)| kind != Kind::Pack || *size >= MIN_PACK_BYTES)
            .filter_map(with_id)
            .collect())
    }

    /// Fails if a pack has vanished during the backup. `restic prune` does not know of a backup
    /// that is under way, and deletes the packs that no snapshot names yet.
    pub async fn require_known_packs(&self) -> Result<()> {
        let present = self
            .list(Kind::Pack)
            .await?
            .into_iter()
            .map(|(id, _)| id)
            .collect();
        match self.known_packs.is_subset(&present) {
            true => Ok(()),
            false => Err(Error::new(
                "something has deleted files of its repository during the backup",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Shelf;

    const DATA: &str = "enough bytes for the header of a pack";

    fn file(kind: Kind, content: &str) -> File {
        File {
            kind,
            id: hex::encode(digest::digest(&digest::SHA256, content.as_bytes())),
        }
    }

    #[tokio::test]
    async fn a_node_can_only_add_to_its_own_repository() {
        let directory = tempfile::tempdir().unwrap();
        let shelf = Shelf::Directory(directory.path().into());
        let objects = Objects::open(&shelf).unwrap();
        objects
            .write("other/config", "secret".into())
            .await
            .unwrap();
        let mut own = Repository::new(&objects, "own", Rights::All);
        own.serve(Request::Write(file(Kind::Key, "key")), "key".into())
            .await
            .unwrap();
        own.rights = Rights::Append;
        for kind in [Kind::Pack, Kind::Index] {
            own.serve(Request::Write(file(kind, DATA)), DATA.into())
                .await
                .unwrap();
        }
        let forbidden = [
            Request::Remove(file(Kind::Pack, DATA)),
            Request::Write(file(Kind::Pack, DATA)),
            Request::Write(file(Kind::Config, "new")),
            Request::Write(file(Kind::Key, "new")),
            Request::List(Kind::Key),
            Request::Read(file(Kind::Key, "key"), None),
            Request::Read(
                File {
                    kind: Kind::Index,
                    id: "../../other/config".into(),
                },
                None,
            ),
        ];
        for (number, request) in forbidden.into_iter().enumerate() {
            assert!(
                own.serve(request, "new".into()).await.is_err(),
                "request {number}"
            );
        }
        own.rights = Rights::Read;
        assert!(
            own.serve(Request::Write(file(Kind::Pack, "new")), "new".into())
                .await
                .is_err()
        );
        assert_eq!(
            own.serve(
                Request::Read(file(Kind::Pack, DATA), Some(1..99)),
                Vec::new()
            )
            .await
            .unwrap()
            .1,
            DATA.as_bytes()[1..]
        );

        own.require_known_packs().await.unwrap();
        std::fs::remove_dir_all(directory.path().join("own/data")).unwrap();
        assert!(own.require_known_packs().await.is_err());
    }

    #[tokio::test]
    async fn empty_and_lost_packs_end_no_job_and_a_retired_repository_gets_a_successor()
    -> Result<()> {
        let directory = tempfile::tempdir().unwrap();
        let objects = Objects::Directory(directory.path());
        let mut own = Repository::new(&objects, "own", Rights::All);
        let read_lost = || Request::Read(file(Kind::Pack, "lost"), Some(0..9));
        assert!(own.serve(read_lost(), Vec::new()).await.is_err());
        for kind in [Kind::Config, Kind::Pack] {
            own.serve(Request::Write(file(kind, DATA)), Vec::new())
                .await?;
        }
        assert!(
            own.list(Kind::Pack).await?.is_empty()
                && own.serve(read_lost(), Vec::new()).await?.1.is_empty()
        );

        assert_eq!(Repository::current(&objects, &[], "own").await?, "own");
        own.retire().await?;
        assert_eq!(Repository::current(&objects, &[], "own").await?, "own~2");
        assert_eq!(
            Repository::current(&objects, &["own~3".into()], "own").await?,
            "own~3"
        );
        Ok(())
    }
}
