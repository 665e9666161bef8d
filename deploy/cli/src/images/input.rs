//! Turns the source of a push into a plain tar file, in which blobs can be read in any order.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Read};
use std::path::Path;
use std::process::{Command, Stdio};

use keelson_pushed_images::MAX_IMAGE_BYTES;
use keelson_pushed_images::archive::{decompress, write_tar};
use keelson_terminal::{Error, Result};

const ENGINES: [&str; 2] = ["docker", "podman"];
/// Where a tar header has the word `ustar`.
const MAGIC: std::ops::Range<usize> = 257..262;

pub fn open(source: &OsStr) -> Result<File> {
    let path = Path::new(source);
    let opened = match path.metadata() {
        _ if source == "-" && io::stdin().is_terminal() => {
            return Err(Error::new("standard input is a terminal")
                .hint("pipe `docker save IMAGE` into this command"));
        }
        _ if source == "-" => spool(io::stdin()).and_then(plain),
        Ok(found) if found.is_dir() => temporary(|file| write_tar(path, file)),
        Ok(found) if found.is_file() => File::open(path).and_then(plain),
        Ok(_) => File::open(path).and_then(spool).and_then(plain),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(error),
        Err(_) => return save(source),
    };
    opened.map_err(|error| match error.kind() {
        io::ErrorKind::StorageFull => Error::file("write to", &std::env::temp_dir(), error)
            .hint("set TMPDIR to a larger disk"),
        _ => Error::file("read", path, error),
    })
}

/// Asks each container engine for a local image.
fn save(image: &OsStr) -> Result<File> {
    let mut failures = Vec::new();
    for engine in ENGINES {
        let saved = temporary(|file| {
            let mut command = Command::new(engine);
            let output = command
                .args(["save", "--"])
                .arg(image)
                .stdin(Stdio::null())
                .stdout(file.try_clone()?)
                .output()?;
            if output.status.success() {
                Ok(())
            } else {
                Err(io::Error::other(
                    String::from_utf8_lossy(&output.stderr).trim(),
                ))
            }
        });
        match saved {
            Ok(file) => return Ok(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                failures.push(format!("{engine} is not installed"))
            }
            Err(error) => failures.push(format!("{engine}: {error}")),
        }
    }
    Err(Error::new(format!(
        "{} is neither a file nor a local image",
        image.display()
    ))
    .listing(failures))
}

/// The file has no name, so nothing stays behind if the command is killed.
fn temporary(fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<File> {
    let mut file = tempfile::tempfile()?;
    fill(&mut file)
        .and_then(|()| io::Seek::rewind(&mut file))
        .map(|()| file)
}

fn spool(pipe: impl Read) -> io::Result<File> {
    temporary(|file| io::copy(&mut pipe.take(MAX_IMAGE_BYTES), file).map(drop))
}

fn plain(mut file: File) -> io::Result<File> {
    let is_tar = BufReader::new(&file).fill_buf()?.get(MAGIC) == Some(b"ustar");
    io::Seek::rewind(&mut file)?;
    if is_tar {
        Ok(file)
    } else {
        temporary(|output| decompress(file, output))
    }
}
