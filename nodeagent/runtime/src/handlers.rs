//! The runtimes that a RuntimeClass may name: those of `--runtime-handler`, and well-known ones
//! that are installed.
//!
//! A handler is one text, in the flag as in the record of each container, so that a pod keeps its
//! runtime whatever is configured later. An earlier release takes that text for the name of a shim,
//! and so fails rather than run the container under runc.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use prost::Message;
use prost_types::Any;

/// containerd's name of the runtime of all pods whose class names no other. It also runs other
/// binaries with runc's commands.
pub const RUNC: &str = "io.containerd.runc.v2";

/// Handlers by their usual names, each with its shim or binary. Of two with one name the first that
/// is installed counts.
const WELL_KNOWN: [(&str, &str); 14] = [
    ("crun", "crun"),
    ("gvisor", "io.containerd.runsc.v1"),
    ("gvisor", "runsc"),
    ("kata", "io.containerd.kata.v2"),
    ("kata-clh", "io.containerd.kata-clh.v2"),
    ("kata-fc", "io.containerd.kata-fc.v2"),
    ("kata-qemu", "io.containerd.kata-qemu.v2"),
    ("nvidia", "nvidia-container-runtime"),
    ("runsc", "io.containerd.runsc.v1"),
    ("runsc", "runsc"),
    ("spin", "io.containerd.spin.v2"),
    ("wasmedge", "io.containerd.wasmedge.v1"),
    ("wasmtime", "io.containerd.wasmtime.v1"),
    ("youki", "youki"),
];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Handler {
    /// containerd's name of it, or its path.
    pub shim: String,
    /// What runc's shim runs in runc's place.
    pub binary: Option<String>,
    /// The configuration file of another shim.
    config: Option<String>,
    /// The names of the pod annotations that are passed to the runtime. A name may end in `*`.
    pod_annotations: Vec<String>,
    pub runsc_flags: Vec<String>,
}

/// Settings with `;` between them: `shim=`, `binary=`, `config=`, `pod-annotations=`,
/// `runsc-flags=`, or a bare shim or binary.
impl FromStr for Handler {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut handler = Self {
            shim: RUNC.to_owned(),
            ..Self::default()
        };
        for setting in text.split(';') {
            let bare = if is_shim(setting) { "shim" } else { "binary" };
            match setting.split_once('=').unwrap_or((bare, setting)) {
                (_, "") => {
                    return Err(
                        "expected a shim such as io.containerd.kata.v2, or a binary".to_owned()
                    );
                }
                ("shim", shim) if is_shim(shim) || shim.starts_with('/') => {
                    handler.shim = shim.to_owned()
                }
                ("shim", _) => {
                    return Err(
                        "a shim has a name such as io.containerd.kata.v2, or a path".to_owned()
                    );
                }
                ("binary", path) if path.starts_with('/') || !path.contains('/') => {
                    handler.binary = Some(path.to_owned())
                }
                ("config", path) if path.starts_with('/') => handler.config = Some(path.to_owned()),
                ("binary" | "config", path) => {
                    return Err(format!("{path} is not an absolute path"));
                }
                ("pod-annotations", name) => handler.pod_annotations.push(name.to_owned()),
                ("runsc-flags", flag) => handler.runsc_flags.push(flag.to_owned()),
                (key, _) => {
                    return Err(format!(
                        "unknown setting {key}: use shim, binary, config, pod-annotations or runsc-flags"
                    ));
                }
            }
        }
        match &handler {
            Self {
                binary: Some(_),
                shim,
                ..
            } if shim != RUNC => Err("give either a shim or a binary".to_owned()),
            Self {
                config: Some(_),
                shim,
                ..
            } if shim == RUNC => Err("only a shim has a config".to_owned()),
            _ if !handler.runsc_flags.is_empty() && !handler.is_runsc_without_its_shim() => {
                Err("runsc-flags needs runsc as the binary".to_owned())
            }
            _ => Ok(handler),
        }
    }
}

fn is_shim(text: &str) -> bool {
    match text.rsplit_once('/') {
        Some((_, file)) => file.starts_with("containerd-shim"),
        None => text.contains('.'),
    }
}

impl fmt::Display for Handler {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{}{}",
            if is_shim(&self.shim) && !self.shim.contains('=') {
                ""
            } else {
                "shim="
            },
            self.shim
        )?;
        self.binary
            .iter()
            .try_for_each(|path| write!(formatter, ";binary={path}"))?;
        self.config
            .iter()
            .try_for_each(|path| write!(formatter, ";config={path}"))?;
        self.runsc_flags
            .iter()
            .try_for_each(|flag| write!(formatter, ";runsc-flags={flag}"))?;
        self.pod_annotations
            .iter()
            .try_for_each(|name| write!(formatter, ";pod-annotations={name}"))
    }
}

/// The fields that we use of containerd.runc.v1.Options.
#[derive(Clone, PartialEq, Message)]
struct RuncOptions {
    #[prost(string, tag = "6")]
    binary_name: String,
    #[prost(string, tag = "7")]
    root: String,
}

/// runtimeoptions.v1.Options, which all other shims take.
#[derive(Clone, PartialEq, Message)]
struct ShimOptions {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(string, tag = "2")]
    config_path: String,
}

impl Handler {
    /// From the record of a container. What cannot be read is left to containerd to refuse.
    pub fn of_record(text: &str) -> Self {
        text.parse().unwrap_or(Self {
            shim: text.to_owned(),
            ..Self::default()
        })
    }

    fn binary_name(&self) -> Option<&str> {
        self.binary.as_deref()?.rsplit('/').next()
    }

    /// See [`super::gvisor`].
    pub fn is_runsc_without_its_shim(&self) -> bool {
        self.binary_name()
            .is_some_and(|name| name.starts_with("runsc"))
    }

    pub fn is_runc(&self) -> bool {
        self.shim == RUNC && self.binary.is_none()
    }

    /// Returns true for runc and crun, whose containers are plain processes that join the
    /// namespaces which they are given.
    pub fn is_native(&self) -> bool {
        self.is_runc() || self.binary_name() == Some("crun")
    }

    /// Returns the pod annotations that are passed to the runtime.
    pub fn passed(&self, annotations: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let matches = |name: &str, pattern: &String| {
            pattern
                .strip_suffix('*')
                .map_or(name == pattern, |beginning| name.starts_with(beginning))
        };
        let is_passed = |name: &str| {
            self.pod_annotations
                .iter()
                .any(|pattern| matches(name, pattern))
        };
        annotations
            .iter()
            .filter(|(name, _)| is_passed(name))
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect()
    }

    /// What the shim is told beside the specification.
    pub fn shim_options(&self, runc_root: Option<&Path>) -> Option<Any> {
        if self.shim != RUNC {
            let options = ShimOptions {
                type_url: format!("{}.options", self.shim),
                config_path: self.config.clone()?,
            };
            return Some(Any {
                type_url: "runtimeoptions.v1.Options".into(),
                value: options.encode_to_vec(),
            });
        }
        // Each binary has its own format of state.
        let suffix = self
            .binary_name()
            .map(|name| format!("-{name}"))
            .unwrap_or_default();
        let root = runc_root
            .map(|root| format!("{}{suffix}", root.display()))
            .unwrap_or_default();
        let options = RuncOptions {
            binary_name: self.binary.clone().unwrap_or_default(),
            root,
        };
        (options != RuncOptions::default()).then(|| Any {
            type_url: "containerd.runc.v1.Options".into(),
            value: options.encode_to_vec(),
        })
    }
}

/// For `--runtime-handler`, so that a mistake is refused before the agent is restarted with it.
pub fn validate_flag(text: &str) -> Result<String, String> {
    if !text.is_empty() {
        text.split_once('=')
            .ok_or("expected NAME=SHIM or NAME=BINARY")?
            .1
            .parse::<Handler>()?;
    }
    Ok(text.to_owned())
}

/// Searches anew each time, so that a runtime needs no restart after it is installed.
pub struct Handlers<'a> {
    configured: &'a BTreeMap<String, String>,
    directories: Vec<PathBuf>,
}

impl<'a> Handlers<'a> {
    /// The supervisor gives containerd, which has to find the shims, the same `PATH`.
    pub fn new(configured: &'a BTreeMap<String, String>) -> Self {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let directories = std::env::split_paths(&path).filter(|directory| directory.is_absolute());
        Self {
            configured,
            directories: directories
                .chain(["/usr/local/nvidia/toolkit".into()])
                .collect(),
        }
    }

    /// The empty name is that of pods without a class.
    pub fn get(&self, name: &str) -> Result<Handler, String> {
        let text = match self.configured.get(name) {
            _ if name.is_empty() => Some(RUNC.to_owned()),
            Some(text) => Some(text.clone()),
            None => WELL_KNOWN
                .iter()
                .filter(|(known, _)| *known == name)
                .find_map(|(_, runtime)| self.installed(runtime)),
        };
        text.ok_or_else(|| format!("no runtime for {name:?} is configured"))?
            .parse()
    }

    pub fn names(&self) -> BTreeSet<String> {
        let installed = WELL_KNOWN
            .iter()
            .filter(|(_, runtime)| self.installed(runtime).is_some());
        installed
            .map(|(name, _)| (*name).to_owned())
            .chain(self.configured.keys().cloned())
            .collect()
    }

    fn installed(&self, runtime: &str) -> Option<String> {
        let find = |file: &str| {
            self.directories
                .iter()
                .map(|directory| directory.join(file))
                .find(|path| path.is_file())
        };
        match runtime.strip_prefix("io.containerd.") {
            Some(shim) => find(&format!("containerd-shim-{}", shim.replace('.', "-")))
                .map(|_| runtime.to_owned()),
            None => find(runtime).map(|path| path.display().to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn what_is_installed_is_found_and_a_shim_or_a_flag_wins() {
        let directory = tempfile::tempdir().expect("a directory");
        let install = |file| std::fs::write(directory.path().join(file), "").expect("written");
        let configured = [("crun".to_owned(), "/opt/crun".to_owned())].into();
        let handlers = Handlers {
            configured: &configured,
            directories: vec![directory.path().to_owned()],
        };
        assert_eq!(
            handlers.get("gvisor"),
            Err(r#"no runtime for "gvisor" is configured"#.to_owned())
        );
        ["runsc", "crun", "containerd-shim-kata-clh-v2"]
            .into_iter()
            .for_each(install);
        assert_eq!(
            Vec::from_iter(handlers.names()),
            ["crun", "gvisor", "kata-clh", "runsc"]
        );
        assert!(
            handlers
                .get("gvisor")
                .is_ok_and(|handler| handler.is_runsc_without_its_shim())
        );
        install("containerd-shim-runsc-v1");
        let text = |name| handlers.get(name).expect(name).to_string();
        assert_eq!(
            ["", "gvisor", "crun"].map(text),
            [
                RUNC,
                "io.containerd.runsc.v1",
                "io.containerd.runc.v2;binary=/opt/crun"
            ]
        );
    }

    #[test]
    fn a_runtime_gets_only_the_annotations_that_its_handler_names() {
        let all = ["io.kata.memory", "io.katana", "b", "bb"]
            .map(|name| (name.to_owned(), String::new()))
            .into();
        let passed = |text| Vec::from_iter(Handler::of_record(text).passed(&all).into_keys());
        assert_eq!(
            passed("a.b.v2;pod-annotations=io.kata.*;pod-annotations=b"),
            ["b", "io.kata.memory"]
        );
        assert_eq!(passed("a.b.v2"), [""; 0]);
    }

    #[test]
    fn a_handler_is_refused_or_read_back_as_it_was() {
        for text in [
            "a",
            "a=",
            "a=bin/crun",
            "a=shim=kata",
            "a=a.b.v2;binary=/c",
            "a=/c;config=/d",
            "a=/c;x=1",
            "a=/c;runsc-flags=-x",
        ] {
            assert!(validate_flag(text).is_err(), "{text}");
        }
        const PIECES: [&str; 10] = [
            "shim=",
            "binary=",
            "config=",
            "pod-annotations=",
            ";",
            "=",
            "/",
            "a.v2",
            "é",
            "containerd-shim",
        ];
        let mut random = rand::rngs::StdRng::seed_from_u64(4);
        for _ in 0..5000 {
            let text: String = (0..random.random_range(0..7))
                .map(|_| PIECES[random.random_range(0..10)])
                .collect();
            if let Ok(handler) = text.parse::<Handler>() {
                assert_eq!(handler.to_string().parse(), Ok(handler), "{text}");
            }
        }
    }
}
