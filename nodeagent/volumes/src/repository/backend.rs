//! A backend for `rustic_core` that reaches the repository's files through the [`Link`].

use std::collections::{HashMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use keelson_volumes::copier::{File, Key, Kind, Request};
use parking_lot::Mutex;
use rustic_core::repofile::{IndexFile, MasterKey};
use rustic_core::{
    BytesList, Credentials, ErrorKind, FileType, Id, OpenStatus, ReadBackend, Repository,
    RepositoryBackends, RepositoryOptions, RusticError, RusticResult, WriteBackend,
};

use crate::link::{Link, Reply};

/// Packs are read in aligned windows of this size. A request for each blob would take hours for a
/// million small files in S3.
const WINDOW_BYTES: u64 = 2 << 20;
const CACHED_WINDOWS: usize = 16;

pub struct Backend {
    link: Arc<Link>,
    repository: usize,
    /// The snapshots that are not published yet. They stay in memory, so that the repository never
    /// lists the snapshot of an intermediate pass.
    drafts: Mutex<HashMap<Id, Bytes>>,
    /// A cache of windows by their pack and offset, with the most recently used one last.
    windows: Mutex<VecDeque<((Id, u64), Bytes)>>,
    /// The files that are left out of listings.
    hidden: Mutex<Vec<Id>>,
}

/// Converts an error of `rustic_core` into one line, since its own text has several paragraphs.
#[expect(clippy::boxed_local, reason = "the library boxes its errors")]
pub fn failure(error: Box<RusticError>) -> io::Error {
    io::Error::other(
        error
            .display_log()
            .trim_start_matches("Error: ")
            .replace('\n', " "),
    )
}

pub fn credentials(key: &Key) -> io::Result<Credentials> {
    let mut bytes = [0; 64];
    hex::decode_to_slice(&key.0, &mut bytes).map_err(io::Error::other)?;
    let mut master = MasterKey::new();
    (master.encrypt, master.mac.k, master.mac.r) =
        (bytes[..32].into(), bytes[32..48].into(), bytes[48..].into());
    Ok(Credentials::Masterkey(master))
}

fn kind(of: FileType) -> Kind {
    match of {
        FileType::Config => Kind::Config,
        FileType::Index => Kind::Index,
        FileType::Key => Kind::Key,
        FileType::Snapshot => Kind::Snapshot,
        FileType::Pack => Kind::Pack,
    }
}

fn file(of: FileType, id: &Id) -> File {
    File {
        kind: kind(of),
        id: id.to_hex().to_string(),
    }
}

impl Backend {
    pub fn new(link: &Arc<Link>, repository: usize) -> Arc<Backend> {
        Arc::new(Backend {
            link: link.clone(),
            repository,
            drafts: Mutex::default(),
            windows: Mutex::default(),
            hidden: Mutex::default(),
        })
    }

    pub fn unopened(self: &Arc<Self>) -> io::Result<Repository<()>> {
        let backends = RepositoryBackends::new(self.clone(), None);
        Repository::new(&RepositoryOptions::default().no_cache(true), &backends).map_err(failure)
    }

    pub fn open(self: &Arc<Self>, key: &Key) -> io::Result<Repository<OpenStatus>> {
        if self.list(FileType::Config).map_err(failure)?.is_empty() {
            let why = "its repository is missing from keelson-volumes beside the backup's file";
            return Err(io::Error::new(io::ErrorKind::NotFound, why));
        }
        self.unopened()?.open(&credentials(key)?).map_err(failure)
    }

    /// Hides the index files that cannot be read, because `rustic_core` would give up at any of
    /// them. Returns their IDs.
    pub fn hide_damaged_indexes(self: &Arc<Self>, key: &Key) -> io::Result<Vec<Id>> {
        let (repository, mut damaged) = (
            self.open(key)?,
            self.list(FileType::Index).map_err(failure)?,
        );
        damaged.retain(|id| repository.get_file::<IndexFile>(&(*id).into()).is_err());
        self.link.check()?;
        self.hidden.lock().extend(&damaged);
        Ok(damaged)
    }

    pub fn publish(&self, snapshot: &Id) -> io::Result<()> {
        let content = self
            .drafts
            .lock()
            .remove(snapshot)
            .expect("the library has saved the snapshot");
        self.link
            .call(
                self.repository,
                Request::Write(file(FileType::Snapshot, snapshot)),
                &[&content],
            )
            .map(drop)
    }

    fn call(&self, request: Request, payload: &[&[u8]]) -> RusticResult<Reply> {
        let reply = self.link.call(self.repository, request, payload);
        reply.map_err(|error| RusticError::new(ErrorKind::Backend, error.to_string()))
    }

    fn read(&self, of: FileType, id: &Id, range: Option<Range<u64>>) -> RusticResult<Bytes> {
        Ok(self
            .call(Request::Read(file(of, id), range), &[])?
            .content
            .into())
    }

    fn window(&self, of: FileType, id: &Id, start: u64) -> RusticResult<Bytes> {
        let (mut windows, key) = (self.windows.lock(), (*id, start));
        let content = match windows
            .iter()
            .position(|(cached, _)| *cached == key)
            .and_then(|at| windows.remove(at))
        {
            Some((_, content)) => content,
            None => self.read(of, id, Some(start..start + WINDOW_BYTES))?,
        };
        if windows.len() == CACHED_WINDOWS {
            windows.pop_front();
        }
        windows.push_back((key, content.clone()));
        Ok(content)
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        "the repository".to_owned()
    }

    fn list_with_size(&self, of: FileType) -> RusticResult<Vec<(Id, u32)>> {
        let files = self.call(Request::List(kind(of)), &[])?.files;
        let mut listed = Vec::new();
        for (id, size) in files {
            let id = id.parse()?;
            if !self.hidden.lock().contains(&id) {
                listed.push((id, size.try_into().unwrap_or(u32::MAX)));
            }
        }
        Ok(listed)
    }

    fn read_full(&self, of: FileType, id: &Id) -> RusticResult<Bytes> {
        let draft = self.drafts.lock().get(id).cloned();
        draft.map_or_else(|| self.read(of, id, None), Ok)
    }

    fn read_partial(
        &self,
        of: FileType,
        id: &Id,
        _: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let (mut content, length) = (Vec::new(), length as usize);
        while content.len() < length {
            let position = u64::from(offset) + content.len() as u64;
            let window = self.window(of, id, position - position % WINDOW_BYTES)?;
            let rest = window
                .get((position % WINDOW_BYTES) as usize..)
                .filter(|rest| !rest.is_empty());
            let rest =
                rest.ok_or_else(|| RusticError::new(ErrorKind::Backend, "the file is too short"))?;
            content.extend_from_slice(&rest[..rest.len().min(length - content.len())]);
        }
        Ok(content.into())
    }

    fn warmup_path(&self, of: FileType, id: &Id) -> String {
        file(of, id).id
    }
}

impl WriteBackend for Backend {
    fn write_bytes(&self, of: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        let parts: Vec<&[u8]> = content.slice().iter().map(AsRef::as_ref).collect();
        if of == FileType::Snapshot {
            self.drafts.lock().insert(*id, parts.concat().into());
            return Ok(());
        }
        self.call(Request::Write(file(of, id)), &parts).map(drop)
    }

    fn remove(&self, of: FileType, id: &Id, _: bool) -> RusticResult<()> {
        self.call(Request::Remove(file(of, id)), &[]).map(drop)
    }
}
