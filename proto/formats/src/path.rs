//! Where in a document a reader stands, kept on the stack and written out only when something is
//! wrong there.

use std::fmt;

/// Bytes of a printed path. A key may be megabytes long, and each mistake below it would repeat it.
const MAX_PRINTED_BYTES: usize = 1024;

/// A chain of steps from the document's root, printed as upstream prints it:
/// `spec.containers[0].name`. Keys are cut where that gets very long.
#[derive(Clone, Copy)]
pub enum Path<'p> {
    Root,
    Key(&'p Path<'p>, &'p str),
    Index(&'p Path<'p>, usize),
}

impl Path<'_> {
    fn is_root(&self) -> bool {
        matches!(self, Path::Root)
    }

    /// Returns how many bytes are left for further keys. One key takes at most half of them, so
    /// that the next ones show too.
    fn write(&self, out: &mut fmt::Formatter<'_>) -> Result<usize, fmt::Error> {
        /// So much of a key is always shown.
        const SHORT: usize = 64;
        match self {
            Path::Root => Ok(MAX_PRINTED_BYTES),
            Path::Key(parent, key) => {
                let left = parent.write(out)?;
                let shown = &key[..key.floor_char_boundary(SHORT.max(left / 2))];
                let (dot, cut) = (
                    if parent.is_root() { "" } else { "." },
                    if shown.len() < key.len() { "..." } else { "" },
                );
                write!(out, "{dot}{shown}{cut}").map(|()| left.saturating_sub(shown.len()))
            }
            Path::Index(parent, index) => {
                let left = parent.write(out)?;
                write!(out, "[{index}]").map(|()| left)
            }
        }
    }
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(out).map(drop)
    }
}
