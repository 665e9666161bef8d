//! Converts file modes between Linux and Go's `fs.FileMode`, which restic stores. Go has the type
//! and the special bits in other places.

const PERMISSIONS: u32 = 0o777;
const SPECIAL: [(u32, u32); 3] = [
    (libc::S_ISUID, 1 << 23),
    (libc::S_ISGID, 1 << 22),
    (libc::S_ISVTX, 1 << 20),
];

pub fn to_go(mode: u32) -> u32 {
    let kind = match mode & libc::S_IFMT {
        libc::S_IFDIR => 1 << 31,
        libc::S_IFLNK => 1 << 27,
        libc::S_IFBLK => 1 << 26,
        libc::S_IFCHR => 1 << 26 | 1 << 21,
        libc::S_IFIFO => 1 << 25,
        _ => 0,
    };
    let special: u32 = SPECIAL
        .iter()
        .filter(|(linux, _)| mode & linux != 0)
        .map(|(_, go)| go)
        .sum();
    kind | special | mode & PERMISSIONS
}

/// Converts Go's mode into the permission and special bits that `chmod` takes.
pub fn from_go(mode: u32) -> u32 {
    let special: u32 = SPECIAL
        .iter()
        .filter(|(_, go)| mode & go != 0)
        .map(|(linux, _)| linux)
        .sum();
    special | mode & PERMISSIONS
}
