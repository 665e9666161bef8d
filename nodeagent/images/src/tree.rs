//! The files of an unpacked layer: their checksum, and their way to the disk. containerd sees to
//! neither. All of it blocks.

use std::ffi::CString;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use containerd_client::types::Mount;
use nix::errno::Errno;
use nodeagent_host::untrusted::{self, Handle, Mounts};
use sha2::Digest as _;

/// Up to this many files are synced one by one, which does not wait for what others have written to
/// the file system.
const FEW_FILES: usize = 256;
/// Stands for the checksum of a tree that is too deep to be walked.
const TOO_DEEP: &str = "none";

/// Where the snapshotters `overlayfs` and `native` keep what the top layer of a snapshot has.
/// `None` for others.
pub fn directory(mounts: &[Mount]) -> Option<PathBuf> {
    let mount = mounts.first()?;
    let option = |name: &str| {
        mount
            .options
            .iter()
            .find_map(|option| option.strip_prefix(name))
    };
    match mount.r#type.as_str() {
        "bind" => Some(mount.source.as_str().into()),
        "overlay" => option("upperdir=")
            .or_else(|| option("lowerdir=")?.split(':').next())
            .map(PathBuf::from),
        _ => None,
    }
}

/// They guard against a disk and a careless copy, not against an adversary.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Checksums {
    /// The checksum of the names, types, modes, owners and contents. Earlier releases know only
    /// this checksum.
    pub files: String,
    /// The checksum of what `tar` or `rsync -a` drop: extended attributes and hard links.
    pub attributes: String,
}

pub fn checksums(directory: &Path) -> io::Result<Checksums> {
    let (mut files, mut attributes) = (0u128, 0u128);
    // A sum does not depend on the order in which a directory lists its entries.
    let add = |sum: &mut u128, entry: sha2::Sha256| {
        *sum = sum.wrapping_add(
            entry
                .finalize()
                .iter()
                .fold(0, |bits: u128, byte| bits << 8 | u128::from(*byte)),
        );
    };
    let mut buffer = vec![0; 128 << 10];
    let walked = untrusted::walk(&Handle::open(directory)?, Mounts::Skip, |file, path| {
        let found = file.metadata();
        let named = sha2::Sha256::new_with_prefix(path.as_os_str().as_encoded_bytes());
        let mut entry = named.clone();
        entry.update(format!(
            "\0{:o} {} {} {} ",
            found.mode(),
            found.uid(),
            found.gid(),
            found.rdev()
        ));
        if found.is_file() {
            entry.update(format!(
                "{} {}",
                found.len(),
                content_checksum(file, &mut buffer)?
            ));
            add(
                &mut attributes,
                named.clone().chain_update(format!("\0{}", found.nlink())),
            );
        } else if found.is_symlink() {
            entry.update(file.target()?.as_os_str().as_encoded_bytes());
        }
        add(&mut files, entry);
        if has_content(file) {
            for attribute in extended_attributes(file, &mut buffer)? {
                add(
                    &mut attributes,
                    named.clone().chain_update([0]).chain_update(attribute),
                );
            }
        }
        Ok(())
    });
    match walked {
        Err(error) if untrusted::is_too_deep(&error) => Ok(Checksums {
            files: TOO_DEEP.to_owned(),
            attributes: TOO_DEEP.to_owned(),
        }),
        walked => walked.map(|()| Checksums {
            files: format!("{files:032x}"),
            attributes: format!("{attributes:032x}"),
        }),
    }
}

/// Each as its name, NUL and its value. `buffer` has more than the 64 KiB that the kernel allows
/// for a list or a value.
fn extended_attributes(file: &Handle, buffer: &mut [u8]) -> io::Result<Vec<Vec<u8>>> {
    let path = CString::new(file.path().as_os_str().as_encoded_bytes())?;
    // SAFETY: the path ends in NUL, and the buffer is as long as the kernel is told.
    let length = match Errno::result(unsafe {
        libc::listxattr(path.as_ptr(), buffer.as_mut_ptr().cast(), buffer.len())
    }) {
        Err(Errno::EOPNOTSUPP | Errno::E2BIG) => 0,
        length => length?.unsigned_abs(),
    };
    let (names, mut all) = (buffer[..length].to_vec(), Vec::new());
    for name in names
        .split_inclusive(|byte| *byte == 0)
        .filter(|name| is_of_the_image(name) && name.ends_with(&[0]))
    {
        // SAFETY: as above, and the name ends in NUL too.
        let length = unsafe {
            libc::getxattr(
                path.as_ptr(),
                name.as_ptr().cast(),
                buffer.as_mut_ptr().cast(),
                buffer.len(),
            )
        };
        all.push([name, &buffer[..Errno::result(length)?.unsigned_abs()]].concat());
    }
    Ok(all)
}

/// Not the labels of security modules, or overlayfs's own notes, which differ from one unpacking to
/// the next.
fn is_of_the_image(name: &[u8]) -> bool {
    let is_any = |prefixes: &[&str]| {
        prefixes
            .iter()
            .any(|prefix| name.starts_with(prefix.as_bytes()))
    };
    is_any(&[
        "security.capability",
        "system.posix_acl_",
        "trusted.overlay.opaque",
        "user.overlay.opaque",
    ]) || (is_any(&["user."]) && !is_any(&["user.overlay."]))
}

fn content_checksum(file: &Handle, buffer: &mut [u8]) -> io::Result<u32> {
    let (mut reader, mut hasher) = (file.reader()?, crc32fast::Hasher::new());
    loop {
        match io::Read::read(&mut reader, buffer)? {
            0 => return Ok(hasher.finalize()),
            length => hasher.update(&buffer[..length]),
        }
    }
}

pub fn sync(directory: &Path) -> io::Result<()> {
    let (root, mut count) = (Handle::open(directory)?, 0);
    let counted = untrusted::walk(&root, Mounts::Skip, |file, _| {
        count += usize::from(has_content(file));
        if count > FEW_FILES {
            Err(io::ErrorKind::QuotaExceeded.into())
        } else {
            Ok(())
        }
    });
    if counted.is_err() {
        return keelson_files::sync_file_system(directory);
    }
    untrusted::walk(&root, Mounts::Skip, |file, _| {
        if has_content(file) {
            keelson_files::sync(&file.path())
        } else {
            Ok(())
        }
    })?;
    // `…/snapshots/NUMBER/fs`
    directory
        .ancestors()
        .skip(1)
        .take(2)
        .try_for_each(keelson_files::sync)
}

/// Links and devices are durable with their directories.
fn has_content(file: &Handle) -> bool {
    file.metadata().is_file() || file.metadata().is_dir()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn set_attribute(path: &Path, name: &std::ffi::CStr, value: &[u8]) -> io::Result<()> {
        let path = CString::new(path.as_os_str().as_encoded_bytes())?;
        // SAFETY: both names end in NUL, and the value is as long as the kernel is told.
        let set = unsafe {
            libc::setxattr(
                path.as_ptr(),
                name.as_ptr(),
                value.as_ptr().cast(),
                value.len(),
                0,
            )
        };
        Ok(Errno::result(set).map(drop)?)
    }

    #[test]
    fn every_change_of_a_tree_changes_its_checksum() -> io::Result<()> {
        let changes: [fn(&Path) -> io::Result<()>; 10] = [
            |_| Ok(()),
            |top| set_attribute(&top.join("bin"), c"trusted.overlay.opaque", b"y"),
            |top| {
                set_attribute(
                    &top.join("bin/program"),
                    c"security.capability",
                    &[&[1, 0, 0, 2, 1], &[0; 15][..]].concat(),
                )
            },
            |top| {
                fs::remove_file(top.join("alias"))
                    .and_then(|()| fs::write(top.join("alias"), "code"))
            },
            |top| fs::write(top.join("bin/program"), ""),
            |top| fs::write(top.join("bin/program"), "\0\0\0\0"),
            |top| fs::write(top.join("bin/program"), "codd"),
            |top| fs::remove_file(top.join("link")),
            |top| fs::rename(top.join("bin/program"), top.join("program")),
            |top| {
                fs::set_permissions(
                    top.join("bin"),
                    std::os::unix::fs::PermissionsExt::from_mode(0o500),
                )
            },
        ];
        let mut seen = Vec::new();
        for change in changes {
            let top = tempfile::tempdir()?;
            fs::create_dir(top.path().join("bin"))?;
            fs::write(top.path().join("bin/program"), "code")?;
            fs::hard_link(top.path().join("bin/program"), top.path().join("alias"))?;
            std::os::unix::fs::symlink("/nowhere", top.path().join("link"))?;
            nix::unistd::mkfifo(&top.path().join("pipe"), nix::sys::stat::Mode::S_IRWXU)?;
            sync(top.path())?;
            assert!(
                seen.first()
                    .is_none_or(|first| *first == checksums(top.path()).expect("readable"))
            );
            change(top.path())?;
            let changed = checksums(top.path())?;
            assert!(!seen.contains(&changed));
            seen.push(changed);
        }
        Ok(())
    }
}
