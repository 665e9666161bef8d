//! Carries out a copier's requests for the files of one repository, as far as it has the right to them.

use std::collections::BTreeSet;

use aws_lc_rs::digest;
use keelson_cli::{Error, Result};
use keelson_copier::{File, Kind, Request};

use crate::backup::objects::Objects;

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub enum Rights {
    /// It reads all but the key files, with which a node could guess at the passphrase.
    Read,
    /// It also adds files. Their names are their hashes, so it can replace none.
    Append,
    /// For a copier on this machine.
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
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn is_named_by_hash(file: &File, content: &[u8]) -> bool {
    file.id == hex::encode(digest::digest(&digest::SHA256, content))
}

fn needed_rights(request: &Request, payload: &[u8]) -> Rights {
    match request {
        Request::List(kind) | Request::Read(File { kind, .. }, _) if *kind != Kind::Key => Rights::Read,
        Request::Write(file) if !matches!(file.kind, Kind::Key | Kind::Config) && is_named_by_hash(file, payload) => {
            Rights::Append
        }
        _ => Rights::All,
    }
}

impl<'a> Repository<'a> {
    pub fn new(objects: &'a Objects<'a>, path: &str, rights: Rights) -> Repository<'a> {
        Repository { objects, path: path.to_owned(), rights, known_packs: BTreeSet::new() }
    }

    /// Returns the listed files, and the content of one that was read.
    pub async fn serve(&mut self, request: Request, payload: Vec<u8>) -> Result<(Vec<(String, u64)>, Vec<u8>)> {
        if needed_rights(&request, &payload) > self.rights {
            return Err(Error::new("the node has asked for more than it may do with its repository"));
        }
        let (mut files, mut content) = (Vec::new(), Vec::new());
        match request {
            Request::List(kind) => {
                files = self.list(kind).await?;
                self.known_packs.extend(files.iter().filter(|_| kind == Kind::Pack).map(|(id, _)| id.clone()));
            }
            Request::Read(file, range) => {
                let name = self.name(&file)?;
                content = self.objects.read(&name, range).await?;
                if file.kind == Kind::Index && !is_named_by_hash(&file, &content) {
                    return Err(
                        Error::new(format!("{name} is damaged")).hint("delete it: the packs have all that it says")
                    );
                }
            }
            Request::Write(file) => {
                self.objects.write(&self.name(&file)?, payload).await?;
                self.known_packs.extend((file.kind == Kind::Pack).then_some(file.id));
            }
            Request::Remove(file) => self.objects.remove(&self.name(&file)?).await?,
        }
        Ok((files, content))
    }

    fn name(&self, File { kind, id }: &File) -> Result<String> {
        let directory = format!("{}/{}", self.path, directory(*kind));
        match kind {
            Kind::Config => Ok(directory),
            _ if !is_id(id) => Err(Error::new("the node has asked for a file whose name is no hash")),
            Kind::Pack => Ok(format!("{directory}/{}/{id}", &id[..2])),
            _ => Ok(format!("{directory}/{id}")),
        }
    }

    pub async fn list(&self, kind: Kind) -> Result<Vec<(String, u64)>> {
        let files = self.objects.list(&format!("{}/{}", self.path, directory(kind))).await?;
        let with_id = |(name, size): (String, u64)| {
            let id = if kind == Kind::Config { "0".repeat(64) } else { name.rsplit('/').next()?.to_owned() };
            let file = File { kind, id };
            (self.name(&file).ok()? == name).then_some((file.id, size))
        };
        Ok(files.into_iter().filter_map(with_id).collect())
    }

    /// `restic prune` does not know of a backup that is under way, and deletes the packs that no snapshot names yet.
    pub async fn require_known_packs(&self) -> Result<()> {
        let present = self.list(Kind::Pack).await?.into_iter().map(|(id, _)| id).collect();
        match self.known_packs.is_subset(&present) {
            true => Ok(()),
            false => Err(Error::new("something has deleted files of its repository during the backup")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::Shelf;

    fn file(kind: Kind, content: &str) -> File {
        File { kind, id: hex::encode(digest::digest(&digest::SHA256, content.as_bytes())) }
    }

    #[tokio::test]
    async fn a_node_can_only_add_to_its_own_repository() {
        let directory = tempfile::tempdir().unwrap();
        let shelf = Shelf::Directory(directory.path().into());
        let objects = Objects::open(&shelf).unwrap();
        objects.write("other/config", "secret".into()).await.unwrap();
        let mut own = Repository::new(&objects, "own", Rights::All);
        own.serve(Request::Write(file(Kind::Key, "key")), "key".into()).await.unwrap();
        own.rights = Rights::Append;
        for kind in [Kind::Pack, Kind::Index] {
            own.serve(Request::Write(file(kind, "data")), "data".into()).await.unwrap();
        }
        let forbidden = [
            Request::Remove(file(Kind::Pack, "data")),
            Request::Write(file(Kind::Pack, "data")),
            Request::Write(file(Kind::Config, "new")),
            Request::Write(file(Kind::Key, "new")),
            Request::List(Kind::Key),
            Request::Read(file(Kind::Key, "key"), None),
            Request::Read(File { kind: Kind::Index, id: "../../other/config".into() }, None),
        ];
        for (number, request) in forbidden.into_iter().enumerate() {
            assert!(own.serve(request, "new".into()).await.is_err(), "request {number}");
        }
        own.rights = Rights::Read;
        assert!(own.serve(Request::Write(file(Kind::Pack, "new")), "new".into()).await.is_err());
        assert_eq!(
            own.serve(Request::Read(file(Kind::Pack, "data"), Some(1..99)), Vec::new()).await.unwrap().1,
            b"ata"
        );

        let index = file(Kind::Index, "data");
        objects.write(&own.name(&index).unwrap(), "date".into()).await.unwrap();
        assert!(
            own.serve(Request::Read(index, None), Vec::new()).await.unwrap_err().to_string().contains("is damaged")
        );

        own.require_known_packs().await.unwrap();
        std::fs::remove_dir_all(directory.path().join("own/data")).unwrap();
        assert!(own.require_known_packs().await.is_err());
    }
}
