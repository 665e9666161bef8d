//! Where backups lie: a directory, or a prefix in a bucket.

use std::ffi::OsString;
use std::fmt::{self, Display, Formatter};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use keelson_machine::files;
use keelson_terminal::{Error, Result};
use serde::{Deserialize, Serialize};

use super::s3::{self, Bucket};

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Shelf {
    Directory(PathBuf),
    S3(Box<Bucket>),
}

impl Shelf {
    /// What `server` does not say of a bucket is taken from the `earlier` shelf.
    pub fn new(location: &str, server: &s3::Server, earlier: Option<&Shelf>) -> Result<Self> {
        let earlier = match earlier {
            Some(Self::S3(bucket)) => Some(&**bucket),
            _ => None,
        };
        match location.split_once("://") {
            Some(("s3", rest)) => Bucket::new(rest, server, earlier)
                .map(Box::new)
                .map(Self::S3),
            Some((scheme, _)) => Err(Error::new(format!("backups do not go to {scheme}://"))
                .hint("name a path or s3://BUCKET/KEY")),
            None => std::path::absolute(location)
                .map(Self::Directory)
                .map_err(|error| Error::file("use", Path::new(location), error)),
        }
    }

    /// Returns true if a command line means this shelf by `location`.
    pub fn is_at(&self, location: &str) -> bool {
        match self {
            Self::Directory(directory) => {
                std::path::absolute(location).is_ok_and(|named| named == *directory)
            }
            Self::S3(_) => Path::new(location) == Path::new(&self.to_string()),
        }
    }

    /// Returns the path or the S3 URL of a backup.
    pub fn location(&self, name: &str) -> String {
        match self {
            Self::Directory(directory) => directory.join(name).display().to_string(),
            Self::S3(_) => format!("{self}{name}"),
        }
    }

    /// Returns the mount point of the file system that the directory is on, or would be created on.
    pub fn mount_point(&self) -> Option<PathBuf> {
        let Self::Directory(directory) = self else {
            return None;
        };
        let existing = directory
            .ancestors()
            .find_map(|above| above.canonicalize().ok())?;
        let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
        existing
            .ancestors()
            .take_while(|above| device(above) == device(&existing))
            .last()
            .map(Path::to_owned)
    }

    /// Returns the names that start with `beginning`, sorted.
    pub async fn names(&self, beginning: &str) -> Result<Vec<String>> {
        let mut names = match self {
            Self::Directory(directory) => files::all_names(directory)?
                .into_iter()
                .flat_map(OsString::into_string)
                .collect(),
            Self::S3(bucket) => bucket.names(beginning).await?,
        };
        names.retain(|name| name.starts_with(beginning) && !keelson_files::is_draft(name));
        names.sort();
        Ok(names)
    }

    pub async fn put(&self, name: &str, file: &Path) -> Result<()> {
        match self {
            Self::Directory(directory) => files::copy(file, &directory.join(name), 0o600),
            Self::S3(bucket) => bucket.put(name, file).await,
        }
    }

    /// Where it can be read: in its place, or at `spare`.
    pub async fn fetch(&self, name: &str, spare: PathBuf) -> Result<PathBuf> {
        match self {
            Self::Directory(directory) => Ok(directory.join(name)),
            Self::S3(bucket) => bucket.get(name, &spare).await.map(|()| spare),
        }
    }

    pub async fn remove(&self, name: &str) -> Result<()> {
        match self {
            Self::Directory(directory) => files::remove(&directory.join(name)),
            Self::S3(bucket) => bucket.remove(name).await,
        }
    }
}

impl Display for Shelf {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(directory) => directory.display().fmt(formatter),
            Self::S3(bucket) => write!(formatter, "s3://{}/{}", bucket.name, bucket.prefix),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_directory_that_cannot_be_read_is_not_empty() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let shelf = Shelf::Directory(root.path().join("shelf"));
        assert!(shelf.names("").await?.is_empty());
        std::os::unix::fs::symlink("shelf", root.path().join("shelf")).expect("a link to itself");
        assert!(shelf.names("").await.is_err());
        Ok(())
    }
}
