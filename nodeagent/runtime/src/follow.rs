//! Following a container's log as it is written, by the kernel's notifications.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use nodeagent_host::log_files::Cursor;
use nodeagent_host::watch_file::DirectoryWatch;
use tokio::sync::mpsc;

use super::{Error, Output};

const LINGER: Duration = Duration::from_secs(2);

/// Reads what is appended to a log from here on, over its rotation.
pub struct Follower {
    path: PathBuf,
    cursor: Cursor,
    watch: DirectoryWatch,
}

impl Follower {
    pub fn at_end(path: &Path) -> Result<Self, Error> {
        // The directory: the file is renamed away and made anew when it is rotated.
        let watch = DirectoryWatch::around(path).map_err(Error::io("watching", path))?;
        let cursor = Cursor::open(path, Some(0)).map_err(Error::io("opening", path))?;
        Ok(Follower {
            path: path.to_path_buf(),
            cursor,
            watch,
        })
    }

    /// Until the logger closes the log, or nobody reads. Some time after `ended` (the container
    /// has) it is over in any case: the logger may have been killed.
    pub async fn forward(mut self, sender: mpsc::Sender<Output>, ended: impl Future<Output = ()>) {
        let ended = async {
            ended.await;
            tokio::time::sleep(LINGER).await;
        };
        let mut ended = std::pin::pin!(ended);
        let mut over = false;
        loop {
            loop {
                match self.cursor.read() {
                    Ok(lines) if lines.is_empty() => break,
                    Ok(lines) => {
                        let chunks: Vec<_> = lines
                            .split_inclusive(|byte| *byte == b'\n')
                            .filter_map(output_of)
                            .collect();
                        for chunk in chunks {
                            if sender.send(chunk).await.is_err() {
                                return;
                            }
                        }
                    }
                    Err(error) => {
                        tracing::debug!(path = %self.path.display(), %error, "cannot follow a log");
                        return;
                    }
                }
            }
            if over {
                return;
            }
            tokio::select! {
                () = sender.closed() => return,
                () = &mut ended => over = true,
                // A rotated log is closed under its new name.
                () = self.watch.changed() => over = self.watch.was_closed(),
            }
        }
    }
}

/// `<time> stdout|stderr F|P <text>\n` to its text, with the end of the line where the line is
/// whole.
fn output_of(line: &[u8]) -> Option<Output> {
    let mut fields = line.splitn(4, |byte| *byte == b' ');
    let (_time, stream, tag, text) = (
        fields.next()?,
        fields.next()?,
        fields.next()?,
        fields.next()?,
    );
    let text = match tag {
        b"P" => text.strip_suffix(b"\n").unwrap_or(text),
        _ => text,
    };
    let text = Bytes::copy_from_slice(text);
    match stream {
        b"stdout" => Some(Output::Stdout(text)),
        b"stderr" => Some(Output::Stderr(text)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write;

    use super::*;

    #[tokio::test]
    async fn what_is_appended_arrives_over_a_rotation() {
        let directory = tempfile::tempdir().expect("directory");
        let path = directory.path().join("0.log");
        let mut file = File::create(&path).expect("log");
        writeln!(file, "t stdout F before").expect("write");
        let follower = Follower::at_end(&path).expect("follow");
        let (sender, mut receiver) = mpsc::channel(4);
        tokio::spawn(follower.forward(sender, std::future::pending()));
        write!(file, "t stdout P promp").expect("write");
        writeln!(file, "t> ").expect("write");
        assert_eq!(
            receiver.recv().await,
            Some(Output::Stdout("prompt> ".into()))
        );
        // As the logger rotates: the new one is there before the old one is closed.
        std::fs::rename(&path, directory.path().join("0.log.1")).expect("rotate");
        let old = std::mem::replace(&mut file, File::create(&path).expect("log"));
        drop(old);
        writeln!(file, "t stderr F after").expect("write");
        assert_eq!(
            receiver.recv().await,
            Some(Output::Stderr("after\n".into()))
        );
        drop(file);
        assert_eq!(receiver.recv().await, None);
    }
}
