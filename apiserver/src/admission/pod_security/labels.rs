//! What the labels `pod-security.kubernetes.io/MODE` and `MODE-version` of a namespace say.

use std::fmt;

use keelson_objects::field::{FieldError, Path};

/// From lax to strict.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    #[default]
    Privileged,
    Baseline,
    Restricted,
}

impl Level {
    fn name(self) -> &'static str {
        match self {
            Level::Privileged => "privileged",
            Level::Baseline => "baseline",
            Level::Restricted => "restricted",
        }
    }

    fn parse(text: &str) -> Option<Level> {
        [Level::Privileged, Level::Baseline, Level::Restricted].into_iter().find(|level| level.name() == text)
    }
}

/// The release of Kubernetes whose rules hold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// `v1.N`, which may be one to come.
    Minor(i64),
    #[default]
    Latest,
}

impl Version {
    fn parse(text: &str) -> Option<Version> {
        if text == "latest" {
            return Some(Version::Latest);
        }
        let digits = text.strip_prefix("v1.")?;
        let minor: i64 = digits.parse().ok()?;
        (minor >= 0 && minor.to_string() == digits).then_some(Version::Minor(minor))
    }

    pub fn is_since(self, minor: i64) -> bool {
        self >= Version::Minor(minor)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Standard {
    pub level: Level,
    pub version: Version,
}

impl fmt::Display for Standard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.version {
            Version::Minor(minor) => write!(f, "{}:v1.{minor}", self.level.name()),
            Version::Latest => write!(f, "{}:latest", self.level.name()),
        }
    }
}

struct Mode {
    level_label: &'static str,
    version_label: &'static str,
    /// What a level counts as that is none.
    in_doubt: Level,
}

const ENFORCE: Mode = Mode {
    level_label: "pod-security.kubernetes.io/enforce",
    version_label: "pod-security.kubernetes.io/enforce-version",
    in_doubt: Level::Restricted,
};
const AUDIT: Mode = Mode {
    level_label: "pod-security.kubernetes.io/audit",
    version_label: "pod-security.kubernetes.io/audit-version",
    in_doubt: Level::Privileged,
};
const WARN: Mode = Mode {
    level_label: "pod-security.kubernetes.io/warn",
    version_label: "pod-security.kubernetes.io/warn-version",
    in_doubt: Level::Privileged,
};

pub struct Policy {
    pub enforce: Standard,
    pub audit: Standard,
    pub warn: Standard,
    /// The labels that could not be read.
    pub mistakes: Vec<FieldError>,
}

impl Policy {
    pub fn read<'a>(label: impl Fn(&str) -> Option<&'a str>) -> Policy {
        let mut mistakes = Vec::new();
        let mut refuse = |key: &str, text: &str, why: &str| {
            mistakes.push(FieldError::invalid(&Path::new("metadata").child("labels").key(key), text, why));
        };
        let [enforce, audit, mut warn] = [ENFORCE, AUDIT, WARN].map(|mode| {
            let mut standard = Standard::default();
            if let Some(text) = label(mode.level_label) {
                standard.level = Level::parse(text).unwrap_or_else(|| {
                    refuse(mode.level_label, text, "must be one of privileged, baseline, restricted");
                    mode.in_doubt
                });
            }
            if let Some(text) = label(mode.version_label) {
                standard.version = Version::parse(text).unwrap_or_else(|| {
                    refuse(mode.version_label, text, "must be \"latest\" or \"v1.x\"");
                    Version::Latest
                });
            }
            standard
        });
        // So who writes a workload hears at once that its pods will be refused.
        if label(WARN.level_label).is_none() && label(ENFORCE.level_label).and_then(Level::parse).is_some() {
            warn.level = enforce.level;
            if label(WARN.version_label).is_none() {
                warn.version = enforce.version;
            }
        }
        Policy { enforce, audit, warn, mistakes }
    }

    pub fn allows_all(&self) -> bool {
        [self.enforce, self.audit, self.warn].iter().all(|standard| standard.level == Level::Privileged)
    }
}
