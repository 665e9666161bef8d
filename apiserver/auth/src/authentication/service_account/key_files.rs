//! What is made of key files, and made again when they change, so that keys rotate without a
//! restart.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use x509_parser::pem::Pem;

use crate::authentication::Error;

/// Parses keys from the files' paths and contents.
type Parse<Keys> = fn(&[PathBuf], &[String]) -> Result<Keys, Error>;

/// Keys that are parsed from files, and parsed again when the files change.
pub(in crate::authentication) struct KeyFiles<Keys> {
    paths: Vec<PathBuf>,
    parse: Parse<Keys>,
    keys: ArcSwap<Keys>,
    /// The contents that were read last, whether valid or not, or `None` if the files could not be
    /// read.
    texts: Mutex<Option<Vec<String>>>,
    /// The Unix second in which [`Self::recent`] last read the files.
    read_at: AtomicU64,
}

impl<Keys> KeyFiles<Keys> {
    pub fn load(paths: &[PathBuf], parse: Parse<Keys>) -> Result<KeyFiles<Keys>, Error> {
        let texts = read(paths)?;
        let keys = ArcSwap::from_pointee(parse(paths, &texts)?);
        Ok(KeyFiles {
            paths: paths.to_vec(),
            parse,
            keys,
            texts: Mutex::new(Some(texts)),
            read_at: AtomicU64::new(0),
        })
    }

    /// Returns the keys, checking the files for changes at most once a second. `now` is the Unix
    /// time in seconds.
    pub fn recent(&self, now: u64) -> Guard<Arc<Keys>> {
        if self.read_at.load(Ordering::Relaxed) != now
            && self.read_at.swap(now, Ordering::Relaxed) != now
        {
            return self.current();
        }
        self.keys.load()
    }

    /// Reads the files now and returns their keys. If they are unreadable or invalid, returns the
    /// previous keys.
    pub fn current(&self) -> Guard<Arc<Keys>> {
        let mut known = self.texts.lock();
        let texts = read(&self.paths);
        if texts.as_ref().ok() != known.as_ref() {
            *known = texts.as_ref().ok().cloned();
            match texts.and_then(|texts| (self.parse)(&self.paths, &texts)) {
                Ok(keys) => {
                    tracing::info!(files = ?self.paths, "reloaded service account keys");
                    self.keys.store(Arc::new(keys));
                }
                Err(error) => {
                    tracing::error!(%error, "the previous service account keys stay in force")
                }
            }
        }
        self.keys.load()
    }
}

fn read(paths: &[PathBuf]) -> Result<Vec<String>, Error> {
    paths
        .iter()
        .map(|path| {
            keelson_formats::text::read(path).map_err(|error| Error::Read(path.clone(), error))
        })
        .collect()
}

/// The blocks of a PEM file. Text between them is ignored.
pub(in crate::authentication) fn pem_blocks(text: &str) -> Result<Vec<Pem>, String> {
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let blocks: Result<_, _> = Pem::iter_from_buffer(lines.join("\n").as_bytes()).collect();
    blocks.map_err(|error| format!("invalid PEM: {error}"))
}
