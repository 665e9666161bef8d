//! Which entries of an image index this machine can run, as containerd's `platforms` package
//! chooses them.

/// The architectures and variants that the machine runs, the preferred one first.
fn supported() -> Vec<(&'static str, &'static str)> {
    match std::env::consts::ARCH {
        "x86_64" => {
            // containerd takes the baseline only. A higher level is a last resort here, where the
            // CPU has it.
            let higher = ["v4", "v3", "v2"]
                .into_iter()
                .skip(4 - amd64_level())
                .map(|level| ("amd64", level));
            [("amd64", "")]
                .into_iter()
                .chain(higher)
                .chain([("386", "")])
                .collect()
        }
        "aarch64" => vec![
            ("arm64", ""),
            ("arm", "v8"),
            ("arm", "v7"),
            ("arm", "v6"),
            ("arm", "v5"),
        ],
        other => vec![(other, "")],
    }
}

/// The microarchitecture level of the x86-64 psABI, from 1 to 4.
#[cfg(target_arch = "x86_64")]
fn amd64_level() -> usize {
    use std::arch::is_x86_feature_detected as has;
    let levels = [
        has!("sse4.2") && has!("ssse3") && has!("popcnt") && has!("cmpxchg16b"),
        has!("avx2")
            && has!("bmi1")
            && has!("bmi2")
            && has!("fma")
            && has!("f16c")
            && has!("lzcnt")
            && has!("movbe"),
        has!("avx512f")
            && has!("avx512bw")
            && has!("avx512cd")
            && has!("avx512dq")
            && has!("avx512vl"),
    ];
    1 + levels
        .into_iter()
        .take_while(|has_level| *has_level)
        .count()
}

#[cfg(not(target_arch = "x86_64"))]
fn amd64_level() -> usize {
    1
}

#[derive(Clone, Debug, Default)]
pub struct Platform {
    pub os: String,
    pub architecture: String,
    pub variant: String,
}

impl Platform {
    /// The lower, the better; `None` for a platform that this machine does not run.
    pub fn preference(&self) -> Option<usize> {
        self.preference_among(&supported())
    }

    fn preference_among(&self, supported: &[(&str, &str)]) -> Option<usize> {
        if !self.os.is_empty() && !self.os.eq_ignore_ascii_case("linux") {
            return None;
        }
        let (architecture, variant) = (
            self.architecture.to_lowercase(),
            self.variant.to_lowercase(),
        );
        let normal = match (architecture.as_str(), variant.as_str()) {
            ("amd64" | "x86_64" | "x86-64", "" | "v1") => ("amd64", ""),
            ("x86_64" | "x86-64", level) => ("amd64", level),
            ("i386", _) => ("386", ""),
            ("arm64" | "aarch64", "" | "8" | "v8" | "v8.0") => ("arm64", ""),
            ("armhf", _) | ("arm", "" | "7") => ("arm", "v7"),
            ("armel", _) | ("arm", "6") => ("arm", "v6"),
            other => other,
        };
        supported.iter().position(|platform| *platform == normal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variant_that_the_cpu_lacks_is_never_chosen() {
        let machine = [("amd64", ""), ("amd64", "v2"), ("386", "")];
        for (os, architecture, variant, preference) in [
            ("linux", "amd64", "", Some(0)),
            ("Linux", "x86_64", "v1", Some(0)),
            ("linux", "amd64", "v2", Some(1)),
            ("linux", "i386", "", Some(2)),
            ("linux", "amd64", "v4", None),
            ("windows", "amd64", "", None),
            ("unknown", "unknown", "", None),
        ] {
            let platform = Platform {
                os: os.into(),
                architecture: architecture.into(),
                variant: variant.into(),
            };
            assert_eq!(
                platform.preference_among(&machine),
                preference,
                "{platform:?}"
            );
        }
    }
}
