//! Variables from a file that a container before has written into a volume (`fileKeyRef`,
//! KEP-3721).
//!
//! Each is `NAME='value'`, which may span lines, as a shell would read it. Empty lines and comments
//! stand between.

use std::io;
use std::path::Path;

use nodeagent_host::untrusted::Handle;

const MAX_FILE_BYTES: u64 = 1 << 20;
const BLANKS: [char; 2] = [' ', '\t'];

/// The pod decides what lies at `path`: its links lead no further than the volume, and no device or
/// pipe is opened.
pub fn read(volume: &Path, path: &str) -> io::Result<String> {
    let text = Handle::open(volume)?
        .resolve(Path::new(path))?
        .read_start(MAX_FILE_BYTES)?;
    String::from_utf8(text)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it is not valid UTF-8"))
}

/// The first value of `key`. The error says what is wrong before it, and shows nothing of the text.
pub fn value<'a>(text: &'a str, key: &str) -> Result<Option<&'a str>, &'static str> {
    let mut rest = text;
    loop {
        rest = rest.trim_start();
        if rest.is_empty() {
            return Ok(None);
        }
        let (line, next) = rest.split_once('\n').unwrap_or((rest, ""));
        if line.starts_with('#') {
            rest = next;
            continue;
        }
        let (name, _) = line.split_once('=').ok_or("missing '='")?;
        if name.is_empty() || name.ends_with(BLANKS) {
            return Err("a name has to stand right before '='");
        }
        let assigned = &rest[name.len() + 1..];
        let (value, after) = match assigned.strip_prefix('\'') {
            Some(quoted) => quoted.split_once('\'').ok_or("unclosed single quote")?,
            None if assigned.starts_with(BLANKS) => ("", assigned),
            None => return Err("value must be enclosed in single quotes"),
        };
        let (end, next) = after.split_once('\n').unwrap_or((after, ""));
        let is_comment = end.starts_with(BLANKS) && end.trim_start().starts_with('#');
        if !end.trim().is_empty() && !is_comment {
            return Err("unexpected content after the value");
        }
        if name == key {
            return Ok(Some(value));
        }
        rest = next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_quoted_as_for_a_shell() {
        let table = [
            ("# K='no'\n\n  K='a $b' # why\nK='later'", Ok(Some("a $b"))),
            ("A='x\nK=y'\nK='1\n2'\n", Ok(Some("1\n2"))),
            ("K= # nothing", Ok(Some(""))),
            ("A='1'\n", Ok(None)),
            ("K=bare", Err(())),
            ("K ='1'", Err(())),
            ("K='1'2", Err(())),
            ("K='1", Err(())),
            ("K", Err(())),
        ];
        for (text, wanted) in table {
            assert_eq!(value(text, "K").map_err(drop), wanted, "{text}");
        }
    }

    #[test]
    fn links_stay_within_the_volume() {
        let node = tempfile::tempdir().expect("a directory");
        let volume = node.path().join("volume");
        std::fs::create_dir(&volume).expect("made");
        std::fs::write(node.path().join("file"), "of the node").expect("written");
        std::fs::write(volume.join("file"), "of the pod").expect("written");
        std::os::unix::fs::symlink("../file", volume.join("link")).expect("linked");
        assert_eq!(read(&volume, "link").expect("read"), "of the pod");
        assert!(read(&volume, ".").is_err());
    }
}
