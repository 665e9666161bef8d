//! The options of a component: its command line, over its configuration files.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::files;

pub struct Process {
    pub name: String,
    /// The flags in command-line order. A flag without a value is "true".
    flags: Vec<(String, String)>,
    /// What `--config` and `--config-dir` name; a later file wins.
    files: Vec<(PathBuf, Value)>,
}

impl Process {
    pub fn new<'a>(name: String, arguments: impl IntoIterator<Item = &'a str>) -> Self {
        let flags = arguments
            .into_iter()
            .filter_map(|argument| argument.strip_prefix("--"));
        let flags = flags.map(|flag| flag.split_once('=').unwrap_or((flag, "true")));
        let flags = flags
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let mut process = Self {
            name,
            flags,
            files: Vec::new(),
        };
        let mut paths: Vec<PathBuf> = process.path("config").into_iter().collect();
        if let Some(directory) = process.path("config-dir") {
            paths.extend(
                files::entries(&directory)
                    .into_iter()
                    .filter(|file| file.extension().is_some_and(|it| it == "conf")),
            );
        }
        process.files = paths
            .into_iter()
            .map(|path| (path.clone(), files::yaml(&path).unwrap_or_default()))
            .collect();
        process
    }

    pub fn kind(&self) -> &str {
        self.name.split('-').next().unwrap_or_default()
    }

    /// None if it is not given, or empty.
    pub fn get(&self, flag: &str) -> Option<String> {
        let field = match flag {
            // What a KubeletConfiguration calls them.
            "healthz-bind-address" => "healthzBindAddress",
            "pod-max-pids" => "podPidsLimit",
            "seccomp-default" => "seccompDefault",
            _ => flag,
        };
        let given = self
            .flags
            .iter()
            .rev()
            .find(|(name, _)| name == flag)
            .map(|(_, value)| value.clone());
        let in_file = || {
            self.files
                .iter()
                .rev()
                .find_map(|(_, file)| file.get(flag).or(file.get(field)).map(text))
        };
        given.or_else(in_file).filter(|value| !value.is_empty())
    }

    /// The items of a flag that takes a list and may be repeated.
    pub fn list(&self, flag: &str) -> Vec<String> {
        let in_files = self
            .files
            .iter()
            .filter_map(|(_, file)| file.get(flag).map(text));
        let given = self
            .flags
            .iter()
            .filter(|(name, _)| name == flag)
            .map(|(_, value)| value.clone());
        in_files
            .chain(given)
            .flat_map(|list| list.split(',').map(str::to_owned).collect::<Vec<_>>())
            .collect()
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
        let address = self
            .get(address_flag)
            .and_then(|list| list.split(',').next()?.parse::<IpAddr>().ok());
        let address = address
            .filter(|address| !address.is_unspecified())
            .unwrap_or(Ipv4Addr::LOCALHOST.into());
        SocketAddr::new(
            address,
            self.get(port_flag)
                .and_then(|port| port.parse().ok())
                .unwrap_or_default(),
        )
    }
}

/// A YAML value as a flag takes it.
pub fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
        Value::Object(pairs) => pairs
            .iter()
            .map(|(key, value)| format!("{key}={}", text(value)))
            .collect::<Vec<_>>()
            .join(","),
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
        std::fs::write(
            file.path(),
            "\u{feff}# mine\r\na: 1\r\nb: [x, z]\r\npodPidsLimit: 9\r\n",
        )
        .expect("written");
        let config = format!("--config={}", file.path().display());
        let process = Process::new(
            "nodeagent-n".into(),
            [
                "nodeagent",
                &config,
                "--a=2",
                "--a=3",
                "--b=w",
                "--c",
                "--d=",
            ],
        );
        assert_eq!(
            ["a", "c", "d"].map(|flag| process.get(flag)),
            [Some("3".into()), Some("true".into()), None]
        );
        assert_eq!(process.list("b"), ["x", "z", "w"]);
        assert_eq!(process.get("pod-max-pids").as_deref(), Some("9"));
    }
}
