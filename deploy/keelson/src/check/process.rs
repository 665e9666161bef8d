//! The options that the components really run with: their command lines in /proc, over their configuration files.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::report::{Outcome, fail, pass};
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::layout::Layout;
use crate::supervisor::Record;
use crate::{files, machine, plan};

pub struct Process {
    pub name: String,
    /// In their order; a flag without a value is "true".
    flags: Vec<(String, String)>,
    /// What `--config` and `--config-dir` name; a later file wins.
    files: Vec<(PathBuf, Value)>,
}

pub struct Processes {
    all: Vec<Process>,
}

impl Processes {
    /// Fails if one does not run: its controls could not be evaluated.
    pub fn read(layout: &Layout, cluster: &Cluster) -> Result<Self> {
        let read = |spec: plan::ProcessSpec| {
            let line = Record::of_running(layout, &spec.name)
                .and_then(|record| std::fs::read(format!("/proc/{}/cmdline", record.pid)).ok());
            let line = line.ok_or_else(|| {
                Error::new(format!("{} is not running", spec.name))
                    .hint("see `keelson status`, or start the cluster with `keelson up`")
            })?;
            Ok(Process::new(spec.name, String::from_utf8_lossy(&line).split('\0')))
        };
        Ok(Self {
            all: plan::processes(cluster, layout, &machine::facts()).into_iter().map(read).collect::<Result<_>>()?,
        })
    }

    pub fn of(&self, kind: &'static str) -> impl Iterator<Item = &Process> {
        self.all.iter().filter(move |process| process.kind() == kind)
    }

    /// On a server only.
    pub fn one(&self, kind: &'static str) -> &Process {
        self.of(kind).next().expect("a server's plan has every kind")
    }
}

impl Process {
    pub fn new<'a>(name: String, arguments: impl IntoIterator<Item = &'a str>) -> Self {
        let flags = arguments.into_iter().filter_map(|argument| argument.strip_prefix("--"));
        let flags = flags.map(|flag| flag.split_once('=').unwrap_or((flag, "true")));
        let flags = flags.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let mut process = Self { name, flags, files: Vec::new() };
        let mut paths: Vec<PathBuf> = process.path("config").into_iter().collect();
        if let Some(directory) = process.path("config-dir") {
            paths.extend(
                files::entries(&directory).into_iter().filter(|file| file.extension().is_some_and(|it| it == "conf")),
            );
        }
        process.files = paths.into_iter().map(|path| (path.clone(), files::yaml(&path).unwrap_or_default())).collect();
        process
    }

    pub fn kind(&self) -> &str {
        self.name.split('-').next().unwrap_or_default()
    }

    /// None if it is not given, or empty.
    pub fn get(&self, flag: &str) -> Option<String> {
        self.get_or_field(flag, flag)
    }

    /// For an option that a KubeletConfiguration calls `field`.
    pub fn get_or_field(&self, flag: &str, field: &str) -> Option<String> {
        let given = self.flags.iter().rev().find(|(name, _)| name == flag).map(|(_, value)| value.clone());
        let in_file = || self.files.iter().rev().find_map(|(_, file)| file.get(flag).or(file.get(field)).map(text));
        given.or_else(in_file).filter(|value| !value.is_empty())
    }

    /// The items of a flag that takes a list and may be repeated.
    pub fn list(&self, flag: &str) -> Vec<String> {
        let in_files = self.files.iter().filter_map(|(_, file)| file.get(flag).map(text));
        let given = self.flags.iter().filter(|(name, _)| name == flag).map(|(_, value)| value.clone());
        in_files.chain(given).flat_map(|list| list.split(',').map(str::to_owned).collect::<Vec<_>>()).collect()
    }

    /// The components' working directory is the root.
    pub fn path(&self, flag: &str) -> Option<PathBuf> {
        self.get(flag).map(|path| Path::new("/").join(path))
    }

    /// The YAML file that a flag names.
    pub fn document(&self, flag: &str) -> Option<Value> {
        files::yaml(&self.path(flag)?).ok()
    }

    pub fn configuration_files(&self) -> impl Iterator<Item = PathBuf> {
        self.files.iter().map(|(path, _)| path.clone())
    }

    /// Where a listener is reached from this machine.
    pub fn address(&self, address_flag: &str, port_flag: &str) -> SocketAddr {
        let address = self.get(address_flag).and_then(|address| address.parse::<IpAddr>().ok());
        let address = address.filter(|address| !address.is_unspecified()).unwrap_or(Ipv4Addr::LOCALHOST.into());
        SocketAddr::new(address, self.get(port_flag).and_then(|port| port.parse().ok()).unwrap_or_default())
    }

    /// The command that gives this kind of process an option.
    pub fn set(&self, flag: &str, value: &str) -> String {
        format!("keelson up --flag {}=--{flag}={value} (with your other --flag options)", self.kind())
    }

    /// The way to take an option away.
    pub fn unset(&self, flag: &str) -> String {
        format!("remove --{flag} from the options of {} and run keelson up", self.kind())
    }

    /// Passes if each of the flags names a file that exists.
    pub fn names_files(&self, flags: &[&str]) -> Outcome {
        match flags.iter().find(|flag| !self.path(flag).is_some_and(|path| path.is_file())) {
            Some(flag) => fail(format!("--{flag} of {} names no file", self.name), self.set(flag, "FILE")),
            None => pass(format!("set by --{}", flags.join(" and --"))),
        }
    }

    /// Passes if the listener of the flag, which is on loopback by default, is.
    pub fn is_on_loopback(&self, flag: &str) -> Outcome {
        match self.get(flag).filter(|address| !address.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())) {
            Some(address) => fail(format!("{} listens on {address}", self.name), self.set(flag, "127.0.0.1")),
            None => pass("it listens on loopback"),
        }
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_flag_wins_over_earlier_ones_and_over_the_file() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), "\u{feff}# mine\r\na: 1\r\nb: [x, z]\r\npodPidsLimit: 9\r\n").expect("written");
        let config = format!("--config={}", file.path().display());
        let process =
            Process::new("nodeagent-n".into(), ["nodeagent", &config, "--a=2", "--a=3", "--b=w", "--c", "--d="]);
        assert_eq!(["a", "c", "d"].map(|flag| process.get(flag)), [Some("3".into()), Some("true".into()), None]);
        assert_eq!(process.list("b"), ["x", "z", "w"]);
        assert_eq!(process.get_or_field("pod-max-pids", "podPidsLimit").as_deref(), Some("9"));
    }
}
