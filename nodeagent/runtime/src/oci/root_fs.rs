//! Reads a file of a container's root file system from the snapshot's directories, without mounting
//! it.
//!
//! Names are looked up as overlayfs does it (Documentation/filesystems/overlayfs.rst), and symlinks
//! as the container would follow them: through all layers, and never out of the image.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use containerd_client::types::Mount;
use nix::NixPath as _;
use nix::errno::Errno;
use nodeagent_host::untrusted::Handle;

/// The most path components that are looked up to resolve one path, including those in its
/// symlinks.
const MAX_LOOKUPS: usize = 1024;

/// The directories that make up a root file system, the uppermost first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RootFs {
    pub(super) directories: Vec<PathBuf>,
}

impl RootFs {
    /// Extracts the layer directories from the mounts that a snapshotter returns.
    pub fn of_mounts(mounts: &[Mount]) -> Self {
        let Some(mount) = mounts.first() else {
            return RootFs::default();
        };
        if mount.r#type != "overlay" {
            return RootFs {
                directories: vec![mount.source.clone().into()],
            };
        }
        let option = |name: &str| {
            mount
                .options
                .iter()
                .find_map(|option| option.strip_prefix(name))
        };
        let upper = option("upperdir=").into_iter();
        let lower = option("lowerdir=")
            .unwrap_or_default()
            .split(':')
            .filter(|path| !path.is_empty());
        RootFs {
            directories: upper.chain(lower).map(PathBuf::from).collect(),
        }
    }

    /// Removes and returns the top layer's directory. Returns `None` unless there are at least two
    /// layers.
    pub(crate) fn take_uppermost(&mut self) -> Option<PathBuf> {
        (self.directories.len() > 1).then(|| self.directories.remove(0))
    }

    /// Opens the file of any type at `path`, following symlinks within the image. Returns `None` if
    /// it does not exist. Blocks.
    pub fn find(&self, path: &Path) -> io::Result<Option<Handle>> {
        let top = || {
            self.directories
                .iter()
                .map(|directory| Handle::open(directory))
                .collect::<io::Result<Vec<_>>>()
        };
        // The names that are left, the next one last.
        let mut pending = reversed_components(path);
        let (mut current, mut layers) = (PathBuf::new(), top()?);
        for _ in 0..MAX_LOOKUPS {
            let Some(name) = pending.pop() else {
                return Ok(layers.into_iter().next());
            };
            let elsewhere = if name == ".." {
                current.parent().unwrap_or(Path::new("")).to_owned()
            } else {
                layers = lookup(&layers, &name)?;
                let Some(found) = layers.first() else {
                    return Ok(None);
                };
                if !found.metadata().is_symlink() {
                    current.push(name);
                    continue;
                }
                current.join(found.target()?)
            };
            pending.extend(reversed_components(&elsewhere));
            (current, layers) = (PathBuf::new(), top()?);
        }
        Err(Errno::ELOOP.into())
    }
}

fn reversed_components(path: &Path) -> Vec<OsString> {
    path.iter()
        .rev()
        .filter(|name| *name != "/" && *name != ".")
        .map(OsString::from)
        .collect()
}

/// Looks `name` up in the overlay directory made of `layers`. Returns one file, the layers of a
/// subdirectory, or nothing if the name is absent or whited out.
fn lookup(layers: &[Handle], name: &OsStr) -> io::Result<Vec<Handle>> {
    let mut found = Vec::new();
    for layer in layers {
        let entry = match layer.child(name) {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) =>
            {
                continue;
            }
            entry => entry?,
        };
        let metadata = entry.metadata();
        let is_whiteout = metadata.file_type().is_char_device() && metadata.rdev() == 0;
        let is_directory = metadata.is_dir();
        let hides_the_rest = !is_directory || is_opaque(&entry);
        if is_directory || (found.is_empty() && !is_whiteout) {
            found.push(entry);
        }
        if hides_the_rest {
            break;
        }
    }
    Ok(found)
}

/// Returns true if overlayfs has marked the directory as opaque, so that it hides the lower layers.
fn is_opaque(directory: &Handle) -> bool {
    let mut value = 0_u8;
    // SAFETY: both names end in NUL, and the buffer has the one byte that the kernel is told of.
    let length = directory.path().with_nix_path(|path| unsafe {
        libc::getxattr(
            path.as_ptr(),
            c"trusted.overlay.opaque".as_ptr(),
            (&raw mut value).cast(),
            1,
        )
    });
    length == Ok(1) && value == b'y'
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use nix::sys::stat::{Mode, SFlag, mknod};

    use super::*;

    #[test]
    fn symlinks_lead_through_layers_and_never_out_of_the_image() {
        let directory = tempfile::tempdir().expect("a directory");
        let [upper, lower] = ["upper", "lower"].map(|name| directory.path().join(name));
        for made in [upper.join("etc"), lower.join("etc"), lower.join("store")] {
            std::fs::create_dir_all(made).expect("made");
        }
        for (file, text) in [
            ("store/users", "stored"),
            ("etc/both", "lower"),
            ("etc/removed", "old"),
        ] {
            std::fs::write(lower.join(file), text).expect("written");
        }
        std::fs::write(upper.join("etc/both"), "upper").expect("written");
        mknod(&upper.join("etc/removed"), SFlag::S_IFCHR, Mode::empty(), 0).expect("a whiteout");
        for (link, target) in [
            ("etc/relative", "../store/users"),
            ("etc/absolute", "/shop/../shop/users"),
            ("shop", "store"),
            ("etc/out", "../../../../../../../etc/passwd"),
            ("etc/loop", "loop"),
        ] {
            symlink(target, upper.join(link)).expect("linked");
        }
        let root = RootFs {
            directories: vec![upper, lower],
        };
        let read = |path: &str| {
            root.find(Path::new(path))
                .expect("found")
                .map(|file| file.read(99).expect("read"))
        };
        for (path, text) in [
            ("etc/relative", "stored"),
            ("/etc/absolute", "stored"),
            ("etc/both", "upper"),
        ] {
            assert_eq!(read(path).as_deref(), Some(text.as_bytes()), "{path}");
        }
        for path in ["etc/out", "etc/removed", "etc/both/below", "none"] {
            assert_eq!(read(path), None, "{path}");
        }
        assert!(root.find(Path::new("etc/loop")).is_err());
    }

    #[test]
    fn overlays_are_read_from_the_top() {
        let mount = Mount {
            r#type: "overlay".into(),
            options: vec![
                "workdir=/w".into(),
                "upperdir=/u".into(),
                "lowerdir=/b:/a".into(),
            ],
            ..Mount::default()
        };
        assert_eq!(
            RootFs::of_mounts(&[mount]).directories,
            ["/u", "/b", "/a"].map(PathBuf::from)
        );
    }
}
