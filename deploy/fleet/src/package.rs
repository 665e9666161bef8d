//! The packages that `deploy/package` makes: a Debian package, or an archive of the same tree.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use keelson_machine::cluster::{COMPONENTS, Layout};
use keelson_machine::files;
use keelson_membership::fleet;
use keelson_terminal::{Error, Result, output};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The maximum size of a package, and of what it unpacks to.
const MAX_BYTES: u64 = 4 << 30;
/// The disk space that an upgrade leaves free, because the store may be on the same disk.
const RESERVE_BYTES: u64 = 256 << 20;
pub const DIRECTORY: &str = "usr/lib/keelson";

/// Returns the names of the binaries that every package has.
pub fn binaries() -> impl Iterator<Item = &'static str> {
    COMPONENTS.into_iter().chain(["keelson"])
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Platform {
    /// The CPU architecture, as Rust names it.
    pub architecture: String,
    /// The package is a Debian package, or the machine's binaries have come from one.
    pub is_debian: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Package {
    pub sha256: String,
    pub bytes: u64,
    pub unpacked_bytes: u64,
    /// The package's version, such as `0.6.0+20270101120000.1a2b3c4d`.
    pub version: String,
    pub platform: Platform,
}

/// Chooses the package for a machine. A machine that dpkg has set up needs a Debian package, and
/// any other machine can unpack one too.
pub fn choose<'a>(packages: &'a [Package], machine: &Platform) -> Result<&'a Package, String> {
    let find = |is_debian| {
        packages.iter().find(|it| {
            it.platform
                == Platform {
                    is_debian,
                    ..machine.clone()
                }
        })
    };
    let kind = if machine.is_debian {
        "Debian package"
    } else {
        "package"
    };
    find(machine.is_debian)
        .or(find(true))
        .ok_or_else(|| format!("needs a {kind} for {}", machine.architecture))
}

/// Returns true if `version` is of an earlier release than `other`. Only the release numbers are
/// compared, because the builds of one release have no order that every machine knows.
pub fn is_earlier(version: &str, other: &str) -> bool {
    let numbers = |text: &str| -> Vec<u64> {
        text.split(['.', '+', '-'])
            .take(3)
            .flat_map(str::parse)
            .collect()
    };
    numbers(version) < numbers(other)
}

pub fn directory(layout: &Layout) -> PathBuf {
    fleet::path(layout, "packages")
}

fn sha256(path: &Path) -> io::Result<String> {
    let (mut file, mut digest) = (
        BufReader::with_capacity(1 << 20, File::open(path)?),
        Sha256::new(),
    );
    while let piece @ [_, ..] = file.fill_buf()? {
        digest.update(piece);
        let length = piece.len();
        file.consume(length);
    }
    Ok(hex::encode(digest.finalize()))
}

impl Package {
    /// Reads a package to its end, so that a damaged one fails before any machine is touched.
    pub fn describe(path: &Path) -> Result<Package> {
        let hint = "give a .deb or a .tar.gz of a release, or one that deploy/package has made";
        Self::read(path)
            .map_err(|error| Error::tried(format!("use {}", path.display()), error).hint(hint))
    }

    fn read(path: &Path) -> io::Result<Package> {
        let metadata = path.metadata()?;
        if !metadata.is_file() || metadata.len() > MAX_BYTES {
            return Err(io::Error::other(format!(
                "it is not a file of at most {}",
                output::size(MAX_BYTES)
            )));
        }
        let mut package = Package {
            sha256: sha256(path)?,
            bytes: metadata.len(),
            ..Package::default()
        };
        let mut missing: BTreeSet<&str> = binaries().collect();
        visit_binaries(path, &mut |inner, name, content| {
            missing.remove(name);
            if name == "keelson" {
                package.platform.architecture = architecture(content)?.to_owned();
                let top = inner
                    .iter()
                    .find_map(|part| part.to_str()?.strip_prefix("keelson-"));
                package.version = top.unwrap_or_default().to_owned();
            }
            package.unpacked_bytes += io::copy(content, &mut io::sink())?;
            Ok(())
        })?;
        if let Some(name) = missing.first() {
            return Err(io::Error::other(format!("it has no {DIRECTORY}/{name}")));
        }
        if begins_with(path, DEBIAN_MAGIC)? {
            let shown = Command::new("dpkg-deb")
                .arg("--show")
                .arg(path)
                .output()?
                .stdout;
            let shown = String::from_utf8_lossy(&shown);
            package.version = shown
                .trim()
                .strip_prefix("keelson\t")
                .unwrap_or_default()
                .to_owned();
            package.platform.is_debian = true;
        }
        if package.version.is_empty() {
            Err(io::Error::other("it names no version of keelson"))
        } else {
            Ok(package)
        }
    }

    pub fn path(&self, layout: &Layout) -> PathBuf {
        directory(layout).join(
            self.sha256
                .replace(|character: char| !character.is_ascii_hexdigit(), "_"),
        )
    }

    pub fn verify(&self, file: &Path) -> Result<()> {
        match sha256(file).map_err(|error| Error::file("read", file, error))? == self.sha256 {
            true => Ok(()),
            false => Err(Error::new(format!(
                "the package does not have the checksum {}",
                self.sha256
            ))),
        }
    }

    /// Fails unless the disk has space for the package, its binaries, their installed copies and
    /// the previous binaries.
    pub fn require_room(&self, layout: &Layout) -> Result<()> {
        let state = layout.state();
        let disk = nix::sys::statvfs::statvfs(&state)
            .map_err(|error| Error::file("measure", &state, error.into()))?;
        let needed = self.bytes + 3 * self.unpacked_bytes + RESERVE_BYTES;
        match disk.blocks_available() * disk.fragment_size() >= needed {
            true => Ok(()),
            false => Err(Error::new(format!(
                "an upgrade needs {} free in {}",
                output::size(needed),
                state.display()
            ))),
        }
    }

    /// Writes the binaries into a directory, under their own names.
    pub fn unpack(&self, layout: &Layout, target: &Path) -> Result<()> {
        let path = self.path(layout);
        self.verify(&path)?;
        let unpacked = visit_binaries(&path, &mut |_, name, content| {
            let mut draft = files::draft(&target.join(name), 0o755)
                .map_err(io::Error::other)?
                .without_checksum();
            io::copy(content, &mut draft).and_then(|_| draft.commit())
        });
        unpacked.map_err(|error| Error::file("unpack", &path, error))
    }
}

/// Reads `e_machine` from the header of a little-endian ELF file.
fn architecture(binary: &mut dyn Read) -> io::Result<&'static str> {
    let mut header = [0; 20];
    binary.read_exact(&mut header)?;
    match header {
        [0x7f, b'E', b'L', b'F', .., 62, 0] => Ok("x86_64"),
        [0x7f, b'E', b'L', b'F', .., 183, 0] => Ok("aarch64"),
        _ => Err(io::Error::other(
            "its keelson is no binary for amd64 or arm64",
        )),
    }
}

const DEBIAN_MAGIC: &[u8] = b"!<arch>\n";
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];

fn begins_with(path: &Path, magic: &[u8]) -> io::Result<bool> {
    Ok(BufReader::new(File::open(path)?)
        .fill_buf()?
        .starts_with(magic))
}

/// A callback that gets a binary's path in the package, its name and its content.
type Visit<'a> = dyn FnMut(&Path, &str, &mut dyn Read) -> io::Result<()> + 'a;

fn visit_binaries(path: &Path, visit: &mut Visit<'_>) -> io::Result<()> {
    if begins_with(path, GZIP_MAGIC)? {
        return visit_tar(
            &mut flate2::read::MultiGzDecoder::new(File::open(path)?),
            visit,
        );
    }
    if !begins_with(path, DEBIAN_MAGIC)? {
        return visit_tar(&mut File::open(path)?, visit);
    }
    let child = Command::new("dpkg-deb")
        .arg("--fsys-tarfile")
        .arg(path)
        .stdout(Stdio::piped())
        .spawn();
    let mut child = child
        .map_err(|error| io::Error::other(format!("a Debian package needs dpkg-deb: {error}")))?;
    let visited = visit_tar(&mut child.stdout.take().expect("it is piped"), visit);
    let status = child.wait()?;
    visited.and(if status.success() {
        Ok(())
    } else {
        Err(io::Error::other("dpkg-deb cannot read it"))
    })
}

fn visit_tar(source: &mut dyn Read, visit: &mut Visit<'_>) -> io::Result<()> {
    let mut archive = tar::Archive::new(BufReader::with_capacity(1 << 20, source.take(MAX_BYTES)));
    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        // Binaries with unknown names are visited too, since a later release may bring further
        // ones.
        if entry.header().entry_type().is_file()
            && path
                .parent()
                .is_some_and(|parent| parent.ends_with(DIRECTORY))
            && let Some(name) = path.file_name().and_then(|name| name.to_str())
        {
            visit(&path, name, &mut entry)?;
        }
    }
    // Read to the end, because gzip's checksum comes after the end of the archive.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map(drop)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn archive(left_out: &str) -> io::Result<Vec<u8>> {
        let mut builder = tar::Builder::new(flate2::write::GzEncoder::new(
            Vec::new(),
            flate2::Compression::fast(),
        ));
        let content = [&b"\x7fELF"[..], &[0; 14], &[183, 0]].concat();
        for name in binaries().filter(|name| *name != left_out) {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            builder.append_data(
                &mut header,
                format!("keelson-0.7.0/{DIRECTORY}/{name}"),
                &content[..],
            )?;
        }
        builder.into_inner()?.finish()
    }

    #[test]
    fn an_incomplete_or_damaged_package_is_rejected() -> io::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        let read = |content: &[u8]| {
            std::fs::write(&file, content).and_then(|()| Package::read(file.path()))
        };
        let whole = archive("")?;
        let package = read(&whole)?;
        assert_eq!(
            (
                package.version.as_str(),
                package.platform.architecture.as_str()
            ),
            ("0.7.0", "aarch64")
        );
        assert!(
            read(&archive("scheduler")?)
                .is_err_and(|error| error.to_string().ends_with("scheduler"))
        );
        let mut random = rand::rngs::StdRng::seed_from_u64(89);
        for _ in 0..100 {
            let (position, mut changed) = (random.random_range(0..whole.len()), whole.clone());
            assert!(read(&whole[..position]).is_err(), "cut at {position}");
            changed[position] ^= random.random_range(1..=u8::MAX);
            // Some bytes of gzip's header mean nothing.
            assert!(
                read(&changed)
                    .ok()
                    .is_none_or(|it| it.version == package.version),
                "changed at {position}"
            );
            assert!(package.verify(file.path()).is_err());
        }
        Ok(())
    }

    #[test]
    fn a_machine_gets_the_package_that_its_installation_needs() {
        let platform = |architecture: &str, is_debian| Platform {
            architecture: architecture.to_owned(),
            is_debian,
        };
        let given = [platform("x86_64", true), platform("aarch64", false)];
        let packages = given.map(|platform| Package {
            platform,
            ..Package::default()
        });
        assert_eq!(
            choose(&packages, &platform("x86_64", false)),
            Ok(&packages[0])
        );
        assert_eq!(
            choose(&packages, &platform("aarch64", false)),
            Ok(&packages[1])
        );
        assert!(choose(&packages, &platform("aarch64", true)).is_err());
        assert!(is_earlier("0.9.0+2030.abc", "0.10.0") && !is_earlier("0.6.0", "0.6.0+2030.abc"));
    }
}
