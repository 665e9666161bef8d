//! The one reader of the kernel's mount table (proc_pid_mountinfo(5)). Reading it touches no mount,
//! so it works while one hangs.
//!
//! A pod chooses the names of its subPaths, which need not be UTF-8. The crate `procfs-core` cannot
//! read those, and leaves escapes in.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

/// The table of the calling thread's mount namespace.
pub const TABLE: &str = "/proc/thread-self/mountinfo";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    pub id: String,
    pub parent: String,
    /// The device's number, as `MAJOR:MINOR`.
    pub device: String,
    /// The directory of the file system that the mount shows.
    pub root: PathBuf,
    pub point: PathBuf,
    /// Whether mounts below it propagate to its peers.
    pub is_shared: bool,
    pub file_system: String,
    /// What was mounted, such as the path of a block device.
    pub source: PathBuf,
    /// The options of the file system, as opposed to those of this mount.
    pub options: Vec<String>,
}

/// Returns all mounts, the oldest first.
pub fn read() -> io::Result<Vec<Mount>> {
    Ok(parse(&std::fs::read(TABLE)?))
}

pub fn parse(table: &[u8]) -> Vec<Mount> {
    table
        .split(|byte| *byte == b'\n')
        .filter_map(parse_line)
        .collect()
}

/// Returns the mount that a path without links lies on.
pub fn holder<'a>(mounts: &'a [Mount], path: &Path) -> Option<&'a Mount> {
    mounts
        .iter()
        .filter(|mount| path.starts_with(&mount.point))
        .max_by_key(|mount| mount.point.iter().count())
}

fn parse_line(line: &[u8]) -> Option<Mount> {
    let fields = Vec::from_iter(line.split(|byte| *byte == b' '));
    let [id, parent, device, root, point, _, rest @ ..] = &fields[..] else {
        return None;
    };
    let (tags, [_, file_system, source, options, ..]) =
        rest.split_at(rest.iter().position(|field| *field == b"-")?)
    else {
        return None;
    };
    let text = |field: &[u8]| String::from_utf8_lossy(field).into_owned();
    Some(Mount {
        id: text(id),
        parent: text(parent),
        device: text(device),
        root: unescaped(root),
        point: unescaped(point),
        is_shared: tags.iter().any(|tag| tag.starts_with(b"shared:")),
        file_system: text(file_system),
        source: unescaped(source),
        options: options.split(|byte| *byte == b',').map(text).collect(),
    })
}

fn unescaped(mut field: &[u8]) -> PathBuf {
    let mut path = Vec::new();
    while let Some((first, rest)) = field.split_first() {
        let octal = rest
            .get(..3)
            .filter(|_| *first == b'\\')
            .and_then(|digits| str::from_utf8(digits).ok());
        let escaped = octal.and_then(|digits| u8::from_str_radix(digits, 8).ok());
        path.push(escaped.unwrap_or(*first));
        field = &rest[if escaped.is_some() { 3 } else { 0 }..];
    }
    OsString::from_vec(path).into()
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt as _;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_innermost_mount_holds_a_path() {
        let mounts =
            parse(b"1 0 8:0 / / rw shared:1 - ext4 /dev/a rw\n2 1 8:1 /x /var rw master:1 - xfs  rw,dax\n36 35\n");
        let found = |path| {
            holder(&mounts, Path::new(path))
                .map(|mount| (&*mount.device, mount.is_shared, mount.options.len()))
        };
        assert_eq!(
            [found("/var/lib"), found("/various")],
            [Some(("8:1", false, 2)), Some(("8:0", true, 1))]
        );
    }

    proptest! {
        #[test]
        fn any_name_is_read_as_the_kernel_escapes_it(name in proptest::collection::vec(1..=u8::MAX, 0..20)) {
            let escape = |byte: &u8| if b" \t\n\\".contains(byte) { format!("\\{byte:03o}").into_bytes() } else { vec![*byte] };
            let escaped = Vec::from_iter(name.iter().flat_map(escape));
            let mounts = parse(&[b"1 0 0:1 / /", &escaped[..], b" rw - tmpfs none rw"].concat());
            prop_assert_eq!(&mounts[0].point.as_os_str().as_bytes()[1..], name);
        }
    }
}
