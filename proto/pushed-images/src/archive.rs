//! Reads an image archive in the forms in which tools export it.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write};
use std::path::Path;

use flate2::bufread::MultiGzDecoder;

/// Writes a directory, or a tar that may be compressed by gzip or zstd, as a plain tar.
pub fn write_tar(archive: &Path, output: &mut dyn Write) -> io::Result<()> {
    if archive.is_dir() {
        let mut builder = tar::Builder::new(output);
        builder.sparse(false);
        return builder
            .append_dir_all(".", archive)
            .and_then(|()| builder.finish());
    }
    decompress(File::open(archive)?, output)
}

pub fn decompress(file: File, output: &mut dyn Write) -> io::Result<()> {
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
