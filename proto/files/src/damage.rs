//! The one decision whether something on a disk is damaged.
//!
//! Damage is bytes that were read and are wrong, or a read error that stays. A loose cable, a full
//! disk, a lack of memory or of rights is no damage. Whoever discards something as damaged sets it
//! aside until its replacement is verified, room permitting.

use std::io::{self, ErrorKind};
use std::time::Duration;

/// The pauses between the attempts of a check that meets read errors.
const RETRY_AFTER: [Duration; 3] = [
    Duration::from_millis(100),
    Duration::from_millis(900),
    Duration::from_secs(2),
];

/// What one error says about the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// The bytes were read, and fail their checksum or their parser, or end early.
    WrongBytes,
    /// The disk or the file system did not deliver the bytes. It may the next time.
    ReadError,
    Nothing,
}

/// An error that a check of stored data can return.
pub trait AsEvidence {
    fn evidence(&self) -> Evidence;
}

impl AsEvidence for io::Error {
    fn evidence(&self) -> Evidence {
        match (self.raw_os_error(), self.kind()) {
            // ext4, XFS, btrfs and F2FS report their own failed checksums by the last two.
            (Some(libc::EIO | libc::EBADMSG | libc::EUCLEAN), _) => Evidence::ReadError,
            (None, ErrorKind::InvalidData | ErrorKind::UnexpectedEof) => Evidence::WrongBytes,
            _ => Evidence::Nothing,
        }
    }
}

#[derive(Debug)]
pub enum Failure<E> {
    Damaged(E),
    /// Nothing is known about the data, so it must stay as it is.
    Inconclusive(E),
}

/// Runs `check`, again for three seconds while it meets read errors. `check` must leave the data as
/// it finds it.
pub fn examine<T, E: AsEvidence>(mut check: impl FnMut() -> Result<T, E>) -> Result<T, Failure<E>> {
    let mut pauses = RETRY_AFTER.into_iter();
    loop {
        let error = match check() {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        match (error.evidence(), pauses.next()) {
            (Evidence::ReadError, Some(pause)) => std::thread::sleep(pause),
            (Evidence::ReadError | Evidence::WrongBytes, _) => return Err(Failure::Damaged(error)),
            (Evidence::Nothing, _) => return Err(Failure::Inconclusive(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn examine_failing(
        times: usize,
        error: impl Fn() -> io::Error,
    ) -> (Result<(), Failure<io::Error>>, usize) {
        let mut attempts = 0;
        let outcome = examine(|| {
            attempts += 1;
            if attempts <= times {
                Err(error())
            } else {
                Ok(())
            }
        });
        (outcome, attempts)
    }

    #[test]
    fn a_read_error_is_damage_only_if_it_stays() {
        let eio = || io::Error::from_raw_os_error(libc::EIO);
        assert!(matches!(examine_failing(1, eio), (Ok(()), 2)));
        assert!(matches!(
            examine_failing(usize::MAX, eio),
            (Err(Failure::Damaged(_)), 4)
        ));
    }

    #[test]
    fn wrong_bytes_are_damage_and_a_lack_of_resources_is_not() {
        assert!(matches!(
            examine_failing(1, || ErrorKind::InvalidData.into()),
            (Err(Failure::Damaged(_)), 1)
        ));
        for code in [
            libc::ENOSPC,
            libc::ENOMEM,
            libc::EMFILE,
            libc::EACCES,
            libc::EROFS,
            libc::ENOENT,
            libc::ESTALE,
        ] {
            let (outcome, _) = examine_failing(usize::MAX, || io::Error::from_raw_os_error(code));
            assert!(
                matches!(outcome, Err(Failure::Inconclusive(_))),
                "errno {code}"
            );
        }
    }
}
