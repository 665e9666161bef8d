//! Turns the source of a push into a plain tar file, in which blobs can be read in any order.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use flate2::bufread::MultiGzDecoder;
use keelson_images::MAX_IMAGE_BYTES;

use crate::error::{Error, Result};

const ENGINES: [&str; 2] = ["docker", "podman"];
/// Where a tar header has the word `ustar`.
const MAGIC: std::ops::Range<usize> = 257..262;

pub fn open(source: &OsStr) -> Result<File> {
    let path = Path::new(source);
    let opened = match path.metadata() {
        _ if source == "-" && io::stdin().is_terminal() => {
            return Err(Error::new("standard input is a terminal").hint("pipe `docker save IMAGE` into this command"));
        }
        _ if source == "-" => spool(io::stdin()).and_then(plain),
        Ok(found) if found.is_dir() => temporary(|file| write_tar(path, file)),
        Ok(found) if found.is_file() => File::open(path).and_then(plain),
        Ok(_) => File::open(path).and_then(spool).and_then(plain),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(error),
        Err(_) => return save(source),
    };
    opened.map_err(|error| match error.kind() {
        io::ErrorKind::StorageFull => {
            Error::file("write to", &std::env::temp_dir(), error).hint("set TMPDIR to a larger disk")
        }
        _ => Error::file("read", path, error),
    })
}

/// Asks each container engine for a local image.
fn save(image: &OsStr) -> Result<File> {
    let mut failures = Vec::new();
    for engine in ENGINES {
        let saved = temporary(|file| {
            let mut command = Command::new(engine);
            let output =
                command.args(["save", "--"]).arg(image).stdin(Stdio::null()).stdout(file.try_clone()?).output()?;
            if output.status.success() {
                Ok(())
            } else {
                Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()))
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
    Err(Error::new(format!("{} is neither a file nor a local image", image.display())).listing(failures))
}

/// The file has no name, so nothing stays behind if the command is killed.
fn temporary(fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<File> {
    let mut file = tempfile::tempfile()?;
    fill(&mut file).and_then(|()| io::Seek::rewind(&mut file)).map(|()| file)
}

fn spool(pipe: impl Read) -> io::Result<File> {
    temporary(|file| io::copy(&mut pipe.take(MAX_IMAGE_BYTES), file).map(drop))
}

fn plain(mut file: File) -> io::Result<File> {
    let is_tar = BufReader::new(&file).fill_buf()?.get(MAGIC) == Some(b"ustar");
    io::Seek::rewind(&mut file)?;
    if is_tar { Ok(file) } else { temporary(|output| decompress(file, output)) }
}

/// Writes a directory, or a tar that may be compressed by gzip or zstd, as a plain tar.
pub fn write_tar(archive: &Path, output: &mut dyn Write) -> io::Result<()> {
    if archive.is_dir() {
        let mut builder = tar::Builder::new(output);
        builder.sparse(false);
        return builder.append_dir_all(".", archive).and_then(|()| builder.finish());
    }
    decompress(File::open(archive)?, output)
}

fn decompress(file: File, output: &mut dyn Write) -> io::Result<()> {
    let mut input = BufReader::new(file);
    match *input.fill_buf()? {
        [0x1f, 0x8b, ..] => io::copy(&mut MultiGzDecoder::new(input), output),
        // pzstd begins with a skippable frame (RFC 8878, 3.1.2).
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            io::copy(&mut zstd::Decoder::with_buffer(input)?, output)
        }
        _ => io::copy(&mut input, output),
    }
    .map(drop)
}
