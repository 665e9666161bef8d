//! The many files of repositories on a [`Shelf`], by paths with slashes. Requests to a bucket share
//! their connections.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};

use keelson_files::Durable;
use keelson_machine::files;
use keelson_terminal::{Error, Result};
use keelson_volumes::copier::frame::MAX_BYTES;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use super::s3::Session;
use super::shelf::Shelf;

pub enum Objects<'a> {
    Directory(&'a Path),
    S3(Box<Session<'a>>),
}

/// The command has one thread, which must go on responding to the nodes while a disk is slow.
async fn on_disk<T: Send + 'static>(
    verb: &'static str,
    path: PathBuf,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let worked = keelson_process::spawn_blocking(move || {
        work(&path).map_err(|error| Error::file(verb, &path, error))
    });
    worked.await.map_err(|error| Error::tried(verb, error))?
}

impl Objects<'_> {
    pub fn open(shelf: &Shelf) -> Result<Objects<'_>> {
        match shelf {
            Shelf::Directory(directory) => Ok(Objects::Directory(directory)),
            Shelf::S3(bucket) => Session::open(bucket).map(Box::new).map(Objects::S3),
        }
    }

    /// Returns the paths and sizes of the file of this name, or of all files below it.
    pub async fn list(&self, name: &str) -> Result<Vec<(String, u64)>> {
        let owned = name.to_owned();
        match self {
            Self::Directory(top) => {
                on_disk("list", top.join(name), |path| files_at(path, owned)).await
            }
            Self::S3(session) => session.list(name).await,
        }
    }

    /// Returns the paths of the directories in this one.
    pub async fn directories(&self, name: &str) -> Result<Vec<String>> {
        match self {
            Self::Directory(top) => {
                let entries = files::all_names(&top.join(name))?
                    .into_iter()
                    .map(|entry| format!("{name}/{}", entry.display()));
                Ok(entries.filter(|path| top.join(path).is_dir()).collect())
            }
            Self::S3(session) => session.directories(name).await,
        }
    }

    /// A range ends early at a bad sector, so that the damage costs only what lies there.
    pub async fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Vec<u8>> {
        let is_range = range.is_some();
        let Range { start, end } = range.unwrap_or(0..u64::MAX);
        let length = end.saturating_sub(start).min(MAX_BYTES as u64);
        let read = move |path: &Path| {
            let (mut file, mut content) = (File::open(path)?, Vec::new());
            file.seek(SeekFrom::Start(start))?;
            match file.take(length).read_to_end(&mut content) {
                Err(error) if is_range && error.raw_os_error() == Some(nix::libc::EIO) => {
                    Ok(content)
                }
                outcome => outcome.map(|_| content),
            }
        };
        match self {
            Self::Directory(top) => on_disk("read", top.join(name), read).await,
            Self::S3(session) => session.read(name, start..start + length).await,
        }
    }

    /// The file is durable when this returns.
    pub async fn write(&self, name: &str, content: Vec<u8>) -> Result<()> {
        match self {
            Self::Directory(top) => {
                let write = move |path: &Path| {
                    Durable.create_directory(path.parent().unwrap_or(path), 0o700)?;
                    Durable.write(path, &content, 0o600)?;
                    // What is read back then comes from the disk.
                    Ok(posix_fadvise(
                        File::open(path)?,
                        0,
                        0,
                        PosixFadviseAdvice::POSIX_FADV_DONTNEED,
                    )?)
                };
                on_disk("write", top.join(name), write).await
            }
            Self::S3(session) => session.write(name, content.into()).await,
        }
    }

    pub async fn remove(&self, name: &str) -> Result<()> {
        match self {
            Self::Directory(top) => {
                on_disk("remove", top.join(name), |path| Durable.remove(path)).await
            }
            Self::S3(session) => session.remove(name).await,
        }
    }

    pub async fn remove_directory(&self, name: &str) -> Result<()> {
        let Self::S3(session) = self else {
            return self.remove(name).await;
        };
        for (file, _) in session.list(name).await? {
            session.remove(&file).await?;
        }
        Ok(())
    }
}

fn files_at(path: &Path, name: String) -> io::Result<Vec<(String, u64)>> {
    let mut files = Vec::new();
    match path.metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Ok(found) if found.is_dir() => {
            for entry in std::fs::read_dir(path)? {
                let entry = entry?;
                files.extend(files_at(
                    &entry.path(),
                    format!("{name}/{}", entry.file_name().display()),
                )?);
            }
        }
        found => files.push((name, found?.len())),
    }
    Ok(files)
}
