//! The `mountOptions` that a sized volume supports. They are flags of the mount, not of the file
//! system, and so mean the same on every kernel to which the volume may move.

use crate::storage::sized::Mode;

/// Each option with its flag of mount(2), or with 0 if the option only states a default. The flags
/// are the same on all architectures.
const OPTIONS: [(&str, u32); 12] = [
    ("nosuid", 1 << 1),
    ("nodev", 1 << 2),
    ("noexec", 1 << 3),
    ("noatime", 1 << 10),
    ("nodiratime", 1 << 11),
    ("relatime", 1 << 21),
    ("strictatime", 1 << 24),
    ("defaults", 0),
    ("rw", 0),
    ("suid", 0),
    ("dev", 0),
    ("exec", 0),
];

/// Returns the flags for these options, and the options that have no effect. `image` is `None` for
/// a directory.
pub fn parse(options: &[String], image: Option<Mode>) -> (u32, Vec<&str>) {
    let (mut flags, mut ignored) = (0, Vec::new());
    for option in options
        .iter()
        .flat_map(|list| list.split(','))
        .map(str::trim)
    {
        match OPTIONS
            .iter()
            .find(|(name, _)| *name == option && image == Some(Mode::Filesystem))
        {
            Some((_, flag)) => flags |= flag,
            None => ignored.push(option),
        }
    }
    (flags, ignored)
}

#[test]
fn only_a_mounted_image_takes_options() {
    let options = ["noexec, rw,discard", "nosuid"].map(String::from);
    assert_eq!(
        parse(&options, Some(Mode::Filesystem)),
        (0b1010, vec!["discard"])
    );
    assert_eq!(parse(&options[1..], None), (0, vec!["nosuid"]));
}
