//! Which releases may run in one cluster: a release and the one next to it.
//!
//! Components keep fallbacks only for the release before theirs, so `keelson join` and
//! `keelson upgrade` refuse any other.

use std::fmt;

/// A release without its patch number, which never changes a protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    major: u32,
    minor: u32,
}

impl Release {
    /// The last release that can follow any earlier one directly.
    const LAST_TOLERANT: Release = Release { major: 0, minor: 7 };

    /// Returns the release of this binary.
    pub fn this() -> Release {
        Release::parse(crate::version::number!())
            .expect("the version has a major and a minor number")
    }

    /// Reads a version such as `0.7.0` or `0.7.0+20270101120000.1a2b3c4d`.
    pub fn parse(version: &str) -> Option<Release> {
        let mut numbers = version.split('.').map(str::parse);
        Some(Release {
            major: numbers.next()?.ok()?,
            minor: numbers.next()?.ok()?,
        })
    }

    /// Reads what `--version` prints, such as `keelson 0.7.0 (commit 1a2b3c4d)`.
    pub fn of_binary(printed: &str) -> Option<Release> {
        Release::parse(printed.split_whitespace().nth(1)?)
    }

    /// Reads the version that an API server or a node reports, such as
    /// `v1.37.0+keelson-0.7.0.1a2b3c4d`. Releases before 0.6.0 name no release there, and count as
    /// 0.1.0, as they call themselves.
    pub fn of_kubernetes(version: &str) -> Release {
        let named = version
            .split_once("+keelson-")
            .and_then(|(_, own)| Release::parse(own));
        named.unwrap_or(Release { major: 0, minor: 1 })
    }

    /// Returns the release after this one.
    pub fn next(self) -> Release {
        Release {
            minor: self.minor.saturating_add(1),
            ..self
        }
    }

    /// Returns the release to which the earlier of the two has to be upgraded first, or `None` if
    /// they may run in one cluster.
    pub fn step_between(self, other: Release) -> Option<Release> {
        let (earlier, later) = (self.min(other), self.max(other));
        let step = earlier.next().max(Release::LAST_TOLERANT);
        let begins_next_major = later.minor == 0
            && later.major - earlier.major == 1
            && earlier >= Release::LAST_TOLERANT;
        (step < later && !begins_next_major).then_some(step)
    }
}

impl fmt::Display for Release {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}.0", self.major, self.minor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_adjacent_releases_mix() {
        for (one, other, expected) in [
            ("0.8.0", "0.8.3", None),
            ("0.7.0", "0.8.0+2027.abc", None),
            ("0.9.1", "0.10.0-rc.1", None),
            ("0.12.0", "1.0.0", None),
            ("0.6.0", "0.8.0", Some("0.7.0")),
            ("0.1.0", "0.8.0", Some("0.7.0")),
            ("0.6.0", "1.0.0", Some("0.7.0")),
            ("0.8.0", "0.11.0", Some("0.9.0")),
            ("1.4.0", "2.4.0", Some("1.5.0")),
        ] {
            let [one, other] =
                [one, other].map(|version| Release::parse(version).expect("a version"));
            assert_eq!(
                one.step_between(other)
                    .map(|step| step.to_string())
                    .as_deref(),
                expected,
                "{one} and {other}"
            );
            assert_eq!(one.step_between(other), other.step_between(one));
        }
    }

    #[test]
    fn each_form_of_a_version_is_read() {
        assert_eq!(
            Release::of_kubernetes(crate::version::KUBERNETES),
            Release::this()
        );
        assert_eq!(
            Release::of_kubernetes("v1.36.0+keelson").to_string(),
            "0.1.0"
        );
        assert_eq!(
            Release::of_binary("keelson 0.6.0 (commit abe21b52)\n"),
            Release::parse("0.6.0")
        );
        for text in ["", "0", "0.x", "-1.0", "0.99999999999"] {
            assert_eq!(Release::parse(text), None, "{text}");
        }
    }
}
