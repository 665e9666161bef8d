//! Versions as semver.org writes them.

use std::cmp::Ordering;

#[derive(Clone, Debug, PartialEq)]
pub struct Semver {
    pub(crate) numbers: [u64; 3],
    pub(crate) before: Vec<Box<str>>,
}

impl Semver {
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        if text.is_empty() {
            return Err("Version string empty");
        }
        let (text, build) = text
            .split_once('+')
            .map_or((text, None), |(text, build)| (text, Some(build)));
        let (numbers, before) = text
            .split_once('-')
            .map_or((text, None), |(text, before)| (text, Some(before)));
        let parts: Vec<&str> = numbers.splitn(3, '.').collect();
        let [major, minor, patch] = parts[..] else {
            return Err("No Major.Minor.Patch elements found");
        };
        let number = |text: &str| -> Result<u64, &'static str> {
            if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
                return Err("Invalid character(s) found in version number");
            }
            if text.len() > 1 && text.starts_with('0') {
                return Err("Version number must not contain leading zeroes");
            }
            text.parse().map_err(|_| "Version number is too large")
        };
        let identifier = |text: &&str| {
            !text.is_empty()
                && text
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        let before: Vec<&str> = before
            .map(|before| before.split('.').collect())
            .unwrap_or_default();
        let numeric = |text: &&str| {
            text.len() > 1
                && text.starts_with('0')
                && text.bytes().all(|byte| byte.is_ascii_digit())
        };
        if !before.iter().all(identifier)
            || build.is_some_and(|build| !build.split('.').all(|part| identifier(&part)))
        {
            return Err("Invalid character(s) found in prerelease or build metadata");
        }
        if before.iter().any(numeric) {
            return Err("Numeric PreRelease version must not contain leading zeroes");
        }
        let numbers = [number(major)?, number(minor)?, number(patch)?];
        Ok(Self {
            numbers,
            before: before.into_iter().map(Into::into).collect(),
        })
    }

    /// Reads `v1.2` as `1.2.0`, and numbers with zeros in front.
    pub(crate) fn parse_loosely(text: &str) -> Result<Self, &'static str> {
        let text = text.strip_prefix('v').unwrap_or(text);
        let trimmed = |part: &str| {
            let short = part.trim_start_matches('0');
            if part.len() > 1 && !short.starts_with(|first: char| first.is_ascii_digit()) {
                format!("0{short}")
            } else if part.len() > 1 {
                short.to_owned()
            } else {
                part.to_owned()
            }
        };
        let mut parts: Vec<String> = text.splitn(3, '.').map(trimmed).collect();
        if parts.len() < 3 && parts.last().is_some_and(|last| last.contains(['+', '-'])) {
            return Err("short version cannot contain PreRelease/Build meta data");
        }
        parts.resize(3, "0".to_owned());
        Self::parse(&parts.join("."))
    }

    pub fn compare(&self, other: &Self) -> Ordering {
        let numbers = self.numbers.cmp(&other.numbers);
        if numbers.is_ne() || (self.before.is_empty() && other.before.is_empty()) {
            return numbers;
        }
        // What comes before a release has more parts than the release.
        if self.before.is_empty() || other.before.is_empty() {
            return self.before.is_empty().cmp(&other.before.is_empty());
        }
        for (one, other) in self.before.iter().zip(&other.before) {
            let order = match (one.parse::<u64>(), other.parse::<u64>()) {
                (Ok(one), Ok(other)) => one.cmp(&other),
                (Ok(_), Err(_)) => Ordering::Less,
                (Err(_), Ok(_)) => Ordering::Greater,
                _ => one.cmp(other),
            };
            if order.is_ne() {
                return order;
            }
        }
        self.before.len().cmp(&other.before.len())
    }
}
