//! What the labels `pod-security.kubernetes.io/MODE` and `MODE-version` of a namespace say.

use std::fmt;

use keelson_objects::field::{FieldError, Path};

pub const LEVELS: &str = "must be one of privileged, baseline, restricted";
pub const VERSIONS: &str = "must be \"latest\" or \"v1.x\"";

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

    pub fn parse(text: &str) -> Option<Level> {
        [Level::Privileged, Level::Baseline, Level::Restricted]
            .into_iter()
            .find(|level| level.name() == text)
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
    pub fn parse(text: &str) -> Option<Version> {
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

/// What holds where a namespace has no label.
#[derive(Default, Clone, Copy)]
pub struct Standards {
    pub enforce: Standard,
    pub audit: Standard,
    pub warn: Standard,
}

pub struct Policy {
    pub enforce: Standard,
    pub audit: Standard,
    pub warn: Standard,
    /// The labels that could not be read.
    pub mistakes: Vec<FieldError>,
}

impl Policy {
    pub fn read<'a>(defaults: Standards, label: impl Fn(&str) -> Option<&'a str>) -> Policy {
        let mut mistakes = Vec::new();
        let mut refuse = |key: &str, text: &str, why: &str| {
            mistakes.push(FieldError::invalid(
                &Path::new("metadata").child("labels").key(key),
                text,
                why,
            ));
        };
        let modes = [
            (ENFORCE, defaults.enforce),
            (AUDIT, defaults.audit),
            (WARN, defaults.warn),
        ];
        let [enforce, audit, mut warn] = modes.map(|(mode, mut standard)| {
            if let Some(text) = label(mode.level_label) {
                standard.level = Level::parse(text).unwrap_or_else(|| {
                    refuse(mode.level_label, text, LEVELS);
                    mode.in_doubt
                });
            }
            if let Some(text) = label(mode.version_label) {
                standard.version = Version::parse(text).unwrap_or_else(|| {
                    refuse(mode.version_label, text, VERSIONS);
                    Version::Latest
                });
            }
            standard
        });
        // So who writes a workload hears at once that its pods will be refused.
        let enforced = label(ENFORCE.level_label).and_then(Level::parse);
        if label(WARN.level_label).is_none() && enforced.is_some_and(|level| level > warn.level) {
            warn.level = enforce.level;
            if label(WARN.version_label).is_none() {
                warn.version = enforce.version;
            }
        }
        Policy {
            enforce,
            audit,
            warn,
            mistakes,
        }
    }

    /// `enforce=baseline:latest, warn=restricted:v1.30`: what the labels ask for beyond the
    /// defaults. None if that is nothing.
    pub fn beyond<'a>(
        &self,
        defaults: Standards,
        label: impl Fn(&str) -> Option<&'a str>,
    ) -> Option<String> {
        let modes = [
            ("enforce", ENFORCE, self.enforce, defaults.enforce),
            ("audit", AUDIT, self.audit, defaults.audit),
            ("warn", WARN, self.warn, defaults.warn),
        ];
        let mut labelled = Vec::new();
        for (name, mode, standard, _) in &modes {
            if standard.level != Level::Privileged
                && label(mode.level_label)
                    .or(label(mode.version_label))
                    .is_some()
            {
                labelled.push(format!("{name}={standard}"));
            }
        }
        let differs = modes
            .iter()
            .any(|(.., standard, default)| standard != default);
        (differs && !labelled.is_empty()).then(|| labelled.join(", "))
    }

    pub fn allows_all(&self) -> bool {
        [self.enforce, self.audit, self.warn]
            .iter()
            .all(|standard| standard.level == Level::Privileged)
    }
}
