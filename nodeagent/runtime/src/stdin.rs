//! The FIFO through which a command gets its input.
//!
//! containerd's shim opens the reading end in a goroutine, which may run only after the start has
//! been reported. A FIFO that nobody has open loses what is in it, and the shim would then wait for
//! a writer for ever. So nothing is written, and no end is closed, before the shim is there.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use keelson_process::Backoff;
use nix::libc::ENXIO;
use tokio::net::unix::pipe;
use tokio::time::Instant;

use super::Error;

/// The kernel does not tell a writer when a reader has come.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));

/// A FIFO that has a writer, so that the shim neither waits for one nor reads its end.
pub(super) struct Unread {
    path: PathBuf,
    _writer: File,
}

impl Unread {
    pub fn open(path: PathBuf) -> Result<Unread, Error> {
        // To open it for writing alone waits for a reader, so this process is one for a moment
        // (fifo(7)).
        let open = |read| {
            OpenOptions::new()
                .read(read)
                .write(true)
                .open(&path)
                .map_err(Error::io("opening", &path))
        };
        let _reader = open(true)?;
        let _writer = open(false)?;
        Ok(Unread { path, _writer })
    }

    /// The writing end, once the FIFO has a reader.
    pub async fn until_read(self, timeout: Duration) -> Result<pipe::Sender, Error> {
        let (deadline, mut backoff) = (Instant::now() + timeout, BACKOFF);
        loop {
            match pipe::OpenOptions::new().open_sender(&self.path) {
                Err(error) if error.raw_os_error() != Some(ENXIO) => {
                    return Err(Error::io("opening", &self.path)(error));
                }
                Err(_) if Instant::now() >= deadline => {
                    return Err(Error::io("waiting for the shim to open", &self.path)(
                        io::ErrorKind::TimedOut.into(),
                    ));
                }
                Err(_) => tokio::time::sleep(backoff.fail()).await,
                Ok(sender) => return Ok(sender),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::logs::fifo;

    #[tokio::test]
    async fn a_shim_that_comes_late_reads_all_input_and_its_end() {
        for input in ["said", ""] {
            let directory = tempfile::tempdir().unwrap();
            let path = fifo(directory.path(), "stdin").unwrap();
            let mut client = pin!(async {
                let mut sender = Unread::open(path.clone())
                    .unwrap()
                    .until_read(Duration::from_secs(60))
                    .await
                    .unwrap();
                sender.write_all(input.as_bytes()).await.unwrap();
            });
            assert!(futures::poll!(client.as_mut()).is_pending());
            let path = path.clone();
            let ((), read) = tokio::join!(
                client,
                tokio::task::spawn_blocking(|| std::fs::read_to_string(path))
            );
            assert_eq!(read.unwrap().unwrap(), input);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_shim_that_never_comes_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let unread = Unread::open(fifo(directory.path(), "stdin").unwrap()).unwrap();
        let error = unread
            .until_read(Duration::from_secs(60))
            .await
            .unwrap_err();
        assert!(
            error.to_string().contains("waiting for the shim"),
            "{error}"
        );
    }
}
