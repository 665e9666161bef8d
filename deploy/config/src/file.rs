//! Reads the configuration files into a list of entries, each of which knows its file and line.

use std::path::{Path, PathBuf};

use clap::error::{ContextKind, ContextValue};
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::files;
use keelson_machine::processes::arguments::text;
use keelson_remote::manifests;
use keelson_terminal::{Error, Result};
use serde_json::Value;

use crate::{k3s, spelling};

/// Keys that are flags of `up` or `join`.
pub const FLAGS: [&str; 24] = [
    "advertise-address",
    "allow-overlap",
    "autonomous",
    "behind-nat",
    "binaries",
    "cluster-cidr",
    "cluster-dns",
    "cluster-domain",
    "disable",
    "encrypt-network",
    "members",
    "name",
    "network",
    "node-cidr-mask-size",
    "node-cidr-mask-size-ipv6",
    "node-ip",
    "node-name",
    "nodes",
    "server",
    "service-cidr",
    "service-node-port-range",
    "tls-san",
    "virtual-ip",
    "witness",
];
/// Each is a mapping of that component's flags.
pub const COMPONENTS: [&str; 7] = [
    "apiserver",
    "controllers",
    "gateway",
    "nodeagent",
    "nodeproxy",
    "raftstore",
    "scheduler",
];
/// Keys that are flags of the node agent. They describe the machine, so they may also stand beside
/// `node-ip`.
const OF_AGENT: [&str; 3] = ["cloud-provider", "node-external-ip", "provider-id"];
const MAPPINGS: [&str; 4] = ["node-labels", "proxy", "registry-mirrors", "runtimes"];
const OTHERS: [&str; 4] = ["insecure-registries", "node-taints", "opt-out", "token"];
/// The name of the configuration file in the shared settings.
pub const SHARED_FILE: &str = "config.yaml";
const PROXY: [&str; 3] = ["http", "https", "no-proxy"];
const RUNTIME: [&str; 5] = ["binary", "config", "pod-annotations", "runsc-flags", "shim"];
/// The endings of the flags whose values keep the spaces around their commas.
const FREE_TEXT: [&str; 4] = ["-claim", "-prefix", "-file", "config"];
const MISNAMED: [&str; 8] = [
    "config",
    "config.d",
    "config.json",
    "config.yaml",
    "config.yml",
    "config.yml.d",
    "keelson.yaml",
    "keelson.yml",
];

#[derive(Debug)]
pub struct Entry {
    pub key: String,
    /// The key within a mapping; empty otherwise.
    pub name: String,
    pub value: Value,
    pub file: PathBuf,
    line: usize,
}

impl Entry {
    pub fn text(&self) -> String {
        text(&self.value)
    }

    /// A single value counts as a list of one.
    pub fn items(&self) -> Vec<String> {
        self.value.as_array().map_or_else(
            || vec![self.text()],
            |items| items.iter().map(text).collect(),
        )
    }

    /// Converts the other ways to write a list: `a, b`, and a mapping of eviction signals as in a
    /// KubeletConfiguration.
    fn read_as_list(&mut self) {
        let is_free_text =
            self.key == "binaries" || FREE_TEXT.iter().any(|ending| self.name.ends_with(ending));
        let has_thresholds = matches!(
            self.name.trim_start_matches('-'),
            "eviction-hard" | "eviction-soft"
        );
        match &self.value {
            Value::String(list) if list.contains(',') && !is_free_text => {
                self.value = list.split(',').map(str::trim).collect();
            }
            Value::Object(thresholds) if has_thresholds => {
                let threshold =
                    |(signal, amount)| format!("{signal}<{}", text(amount).trim_start_matches('<'));
                self.value = thresholds.iter().map(threshold).collect();
            }
            _ => {}
        }
    }

    /// An entry of `runtimes` as the agent's `--runtime-handler` takes it.
    pub fn runtime_handler(&self) -> String {
        let Some(fields) = self.value.as_object() else {
            return format!("{}={}", self.name, self.text());
        };
        let settings = fields.iter().flat_map(|(key, value)| {
            let values = value
                .as_array()
                .map_or(std::slice::from_ref(value), Vec::as_slice);
            values
                .iter()
                .filter(|value| !value.is_null())
                .map(move |value| format!("{key}={}", text(value)))
        });
        format!("{}={}", self.name, settings.collect::<Vec<_>>().join(";"))
    }

    pub fn origin(&self) -> String {
        format!("{}:{}", self.file.display(), self.line)
    }

    pub fn error(&self, what: impl std::fmt::Display) -> Error {
        Error::new(format!("{}: {what}", self.origin()))
    }
}

#[derive(Debug, Default)]
pub struct Config {
    /// The main file, if it is not the default one.
    pub named: Option<PathBuf>,
    pub entries: Vec<Entry>,
}

impl Config {
    /// Reads the cluster's shared file, and then the machine's own.
    pub fn load(layout: &Layout, given: Option<&Path>, cluster: Option<&Cluster>) -> Result<Self> {
        let (mut config, shared) = (Self::default(), layout.shared_settings().join(SHARED_FILE));
        if files::exists(&layout.shared_settings())? {
            config.add(&shared, &files::text(&shared)?)?;
        }
        config.with_own_files(layout, given, cluster)
    }

    /// Adds the file that is given, or else the one that the cluster was last given, or else the
    /// default one.
    pub(crate) fn with_own_files(
        self,
        layout: &Layout,
        given: Option<&Path>,
        cluster: Option<&Cluster>,
    ) -> Result<Self> {
        let default = layout.config_file();
        let given = given
            .map(|file| std::path::absolute(file).map_err(|error| Error::file("use", file, error)))
            .transpose()?;
        let named = given
            .or_else(|| cluster?.settings.as_ref()?.file.clone())
            .filter(|file| *file != default);
        if let Some(file) = named.as_ref().filter(|file| !file.exists()) {
            return Err(
                Error::new(format!("there is no configuration file {}", file.display())).hint(
                    format!(
                        "name another one, or return to the default: --config {}",
                        default.display()
                    ),
                ),
            );
        }
        let main = named.clone().unwrap_or_else(|| layout.main_config_file());
        let mut paths =
            files::entries(&named.as_ref().unwrap_or(&default).with_added_extension("d"));
        paths.retain(|path| manifests::is_yaml(path));
        let mut config = Self { named, ..self };
        for path in [main].into_iter().filter(|main| main.exists()).chain(paths) {
            config.add(&path, &files::text(&path)?)?;
        }
        Ok(config)
    }

    /// For each file that was probably meant to be read, and is not.
    pub fn warnings(&self, layout: &Layout) -> Vec<String> {
        let (main, further) = (
            layout.main_config_file(),
            layout.config_file().with_added_extension("d"),
        );
        let is_misnamed = |path: &PathBuf| {
            let name = path
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .to_ascii_lowercase();
            MISNAMED.contains(&name.trim_end_matches(".txt")) && *path != main && *path != further
        };
        let misnamed = files::entries(&layout.configuration())
            .into_iter()
            .filter(is_misnamed);
        let warning = |path: PathBuf| {
            format!(
                "Warning: {} is not read. Move its settings to {}.",
                path.display(),
                main.display()
            )
        };
        misnamed
            .filter(|_| self.named.is_none())
            .map(warning)
            .collect()
    }

    /// An entry replaces an earlier one of the same key, and `null` removes it.
    pub(crate) fn add(&mut self, file: &Path, source: &str) -> Result<()> {
        let parsed = keelson_formats::yaml::parse_yaml(source.as_bytes(), &Default::default());
        let parsed = parsed.map_err(|error| {
            let error = Error::tried(format!("read {}", file.display()), error);
            // It comes with text that is copied from a web page, and looks like any space.
            match source.lines().position(|line| line.contains('\u{a0}')) {
                Some(index) => error.hint(format!(
                    "line {} has a no-break space; type a plain one",
                    index + 1
                )),
                None => error,
            }
        })?;
        if let Some(report) = parsed.duplicates.first() {
            return Err(duplicate_key(file, source, report));
        }
        let mut document = parsed.value;
        spelling::restore(&mut document, source);
        let mapping = match document {
            Value::Null => return Ok(()),
            Value::Object(mapping) => mapping,
            _ => {
                return Err(Error::new(format!(
                    "{} is not a mapping of keys to values",
                    file.display()
                )));
            }
        };
        for (key, value) in mapping {
            let line = line_of(source, &key, None);
            let whole = Entry {
                key,
                name: String::new(),
                value,
                file: file.to_owned(),
                line,
            };
            for mut entry in split(whole, source)? {
                let replaced = self
                    .entries
                    .extract_if(.., |old| old.key == entry.key && old.name == entry.name)
                    .count();
                // Labels such as those of roles have no value.
                if entry.key == "node-labels"
                    && replaced == 0
                    && spelling::is_blank(source, &entry.key, &entry.name)
                {
                    entry.value = "".into();
                }
                entry.read_as_list();
                self.entries
                    .extend(Some(entry).filter(|entry| !entry.value.is_null()));
            }
        }
        Ok(())
    }

    pub fn of<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a Entry> {
        self.entries.iter().filter(move |entry| entry.key == key)
    }
}

/// An entry for each key of a mapping; any other stays as it is.
fn split(whole: Entry, source: &str) -> Result<Vec<Entry>> {
    let key = whole.key.as_str();
    let all = [&FLAGS[..], &COMPONENTS, &MAPPINGS, &OF_AGENT, &OTHERS].concat();
    if !all.contains(&key) {
        let of_k3s = k3s::for_key(key)
            .map(|advice| whole.error(format!("{key} is a key of k3s")).hint(advice));
        return Err(of_k3s.unwrap_or_else(|| unknown(&whole, key, &all)));
    }
    if key == "disable" {
        for part in whole.text().split(',').map(str::trim) {
            if let Some(advice) = k3s::for_disabled(part) {
                return Err(whole.error(format!("{part} is a part of k3s")).hint(advice));
            }
        }
    }
    match (
        &whole.value,
        COMPONENTS.contains(&key) || MAPPINGS.contains(&key),
    ) {
        (Value::Object(_), false) => {
            Err(whole.error(format!("{key} takes a value or a list, not a mapping")))
        }
        _ if OF_AGENT.contains(&key) => Ok(vec![Entry {
            key: "nodeagent".to_owned(),
            name: key.to_owned(),
            ..whole
        }]),
        (_, false) => Ok(vec![whole]),
        (Value::Null, true) => Ok(Vec::new()),
        (Value::Object(mapping), true) => {
            let entry = |(name, value): (&String, &Value)| {
                let line = line_of(source, name, Some(whole.line));
                let entry = Entry {
                    key: key.to_owned(),
                    name: name.clone(),
                    value: value.clone(),
                    file: whole.file.clone(),
                    line,
                };
                if is_converted(name, source) {
                    Err(entry
                        .error(format!("YAML reads a key of {key} as {name}"))
                        .hint("put it in quotes"))
                } else if key == "proxy" && !PROXY.contains(&name.as_str()) {
                    Err(unknown(&entry, name, &PROXY))
                } else if key == "runtimes"
                    && let Some(fields) = value.as_object()
                    && let Some(field) = fields
                        .keys()
                        .find(|field| !RUNTIME.contains(&field.as_str()))
                {
                    Err(unknown(
                        &Entry {
                            line: line_of(source, field, Some(line)),
                            ..entry
                        },
                        field,
                        &RUNTIME,
                    ))
                } else {
                    Ok(entry)
                }
            };
            mapping.iter().map(entry).collect()
        }
        (_, true) => Err(whole.error(format!(
            "{key} takes a mapping: indented lines of the form `name: value`"
        ))),
    }
}

/// Rewords the parser's report, which has upstream's form: `line 3: key "a" already set in map`.
fn duplicate_key(file: &Path, source: &str, report: &str) -> Error {
    let key = report.split('"').nth(1).unwrap_or(report);
    let value_line = report
        .split([' ', ':'])
        .nth(1)
        .and_then(|number| number.parse().ok())
        .unwrap_or(1);
    // A value can begin below its key.
    let until_value = (1..=value_line).zip(source.lines());
    let line = until_value
        .filter(|(_, line)| line.contains(key))
        .last()
        .map_or(value_line, |(number, _)| number);
    Error::new(format!(
        "{}:{line}: the key {key} stands twice",
        file.display()
    ))
    .hint("merge the two")
}

/// Whether a key was typed otherwise than it has been read, as `on` or `1.10` is.
fn is_converted(name: &str, source: &str) -> bool {
    let is_typed = source.match_indices(name).any(|(start, _)| {
        let is_whole =
            !source[..start].ends_with(|before: char| before.is_alphanumeric() || before == '.');
        is_whole
            && source[start + name.len()..]
                .trim_start_matches(['"', '\'', ' '])
                .starts_with(':')
    });
    serde_json::from_str::<Value>(name).is_ok() && !is_typed
}

/// The nearest known key is found as that of a mistyped flag is.
fn unknown(entry: &Entry, key: &str, known: &[&'static str]) -> Error {
    let command =
        clap::Command::new("").args(known.iter().map(|key| clap::Arg::new(*key).long(*key)));
    let error = command
        .try_get_matches_from([String::new(), format!("--{key}")])
        .err();
    let hint = match error
        .as_ref()
        .and_then(|error| error.get(ContextKind::SuggestedArg))
    {
        Some(ContextValue::String(nearest)) => {
            format!("did you mean {}?", nearest.trim_start_matches('-'))
        }
        _ => format!("use one of {}", known.join(", ")),
    };
    entry.error(format!("unknown key {key}")).hint(hint)
}

/// The parser keeps no positions. A key at the top level is the least indented of its name; any
/// other is the first below its mapping's line. One in flow style has the line of its mapping.
fn line_of(source: &str, key: &str, below: Option<usize>) -> usize {
    let is_key = |(_, line): &(usize, &str)| {
        let rest = line
            .trim_start()
            .trim_start_matches(['"', '\''])
            .strip_prefix(key);
        rest.is_some_and(|rest| rest.trim_start_matches(['"', '\'', ' ']).starts_with(':'))
    };
    let mut found = (1..)
        .zip(source.lines())
        .skip(below.unwrap_or(0))
        .filter(is_key);
    let found = if below.is_some() {
        found.next()
    } else {
        found.min_by_key(|(_, line)| line.len() - line.trim_start().len())
    };
    found.map(|(number, _)| number).or(below).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn later_files_win_key_by_key() -> Result<()> {
        let mut config = Config::default();
        config.add(
            Path::new("a"),
            "# mine\r\n\r\nnodeagent:\r\n  max-pods: 5\r\n  v: 2\r\n  node-ip: x\r\nnode-ip: 192.0.2.1\r\n",
        )?;
        config.add(
            Path::new("b"),
            "nodeagent: {max-pods: 7, v: null}\ntls-san: [a, b]\nscheduler:\n",
        )?;
        config.add(Path::new("c"), "# nothing\n")?;
        let all = config
            .entries
            .iter()
            .map(|it| format!("{} {}.{}={}", it.origin(), it.key, it.name, it.text()));
        let expected = [
            "a:6 nodeagent.node-ip=x",
            "a:7 node-ip.=192.0.2.1",
            "b:1 nodeagent.max-pods=7",
            "b:2 tls-san.=a,b",
        ];
        assert_eq!(all.collect::<Vec<_>>(), expected);
        Ok(())
    }

    #[test]
    fn values_stay_as_they_were_typed() -> Result<()> {
        let mut config = Config::default();
        let source = "node-name: 007\ntls-san: [1e3, x]\nnode-labels: {a: 1.10, b: no, c: 0x1F, d: , e: ~, '1.10': 1_0}\n\
            nodeagent: {system-reserved: {cpu: 0.50}}\nruntimes: {r: {pod-annotations: [2.0]}}";
        config.add(Path::new("f"), source)?;
        let all: Vec<String> = config
            .entries
            .iter()
            .map(|it| format!("{}:{}", it.name, it.text()))
            .collect();
        assert_eq!(
            all.join(" "),
            ":007 :1e3,x a:1.10 b:no c:0x1F d: 1.10:1_0 system-reserved:cpu=0.50 r:pod-annotations=2.0"
        );
        config.add(Path::new("g"), "node-labels:\n  a:\n")?;
        assert!(config.entries.iter().all(|entry| entry.name != "a"));
        Ok(())
    }

    #[test]
    fn lists_and_thresholds_can_be_written_as_people_do() -> Result<()> {
        for (source, expected) in [
            ("tls-san: a, b", &["a", "b"][..]),
            (
                "node-taints: a:NoSchedule ,b:NoExecute",
                &["a:NoSchedule", "b:NoExecute"],
            ),
            (
                "nodeagent:\n  kube-reserved: cpu=1, memory=1Gi",
                &["cpu=1", "memory=1Gi"],
            ),
            (
                "nodeagent:\n  eviction-hard: {memory.available: 1Gi, pid.available: <5%}",
                &["memory.available<1Gi", "pid.available<5%"],
            ),
            (
                "nodeagent:\n  eviction-soft-grace-period: {memory.available: 1m}",
                &["memory.available=1m"],
            ),
            (
                "apiserver:\n  oidc-required-claim: org=Acme, Inc",
                &["org=Acme, Inc"],
            ),
        ] {
            let mut config = Config::default();
            config.add(Path::new("f"), source)?;
            assert_eq!(config.entries[0].items(), expected);
        }
        Ok(())
    }

    #[test]
    fn config_yml_is_read_or_named() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(root.path());
        for (name, text, warnings) in [
            ("config.yml", "nodes: 2", 0),
            ("config.yaml", "nodes: 3", 1),
        ] {
            files::write(&layout.configuration().join(name), text.as_bytes(), 0o600)?;
            let config = Config::load(&layout, None, None)?;
            assert_eq!(format!("nodes: {}", config.entries[0].text()), text);
            assert_eq!(
                config
                    .warnings(&layout)
                    .iter()
                    .filter(|it| it.contains("config.yml is not"))
                    .count(),
                warnings
            );
        }
        Ok(())
    }

    #[test]
    fn a_mistake_is_named_with_its_line() {
        for (source, expected) in [
            (
                "nodes: 1\nclustr-cidr: x\n",
                "f:2: unknown key clustr-cidr (did you mean cluster-cidr?)",
            ),
            (
                "\nproxy:\n  noproxy: x\n",
                "f:3: unknown key noproxy (did you mean no-proxy?)",
            ),
            (
                "runtimes:\n  a:\n    binery: x\n",
                "f:3: unknown key binery (did you mean binary?)",
            ),
            ("zzz: 1", "f:1: unknown key zzz (use one of"),
            (
                "nodes: 1\nkubelet-arg+: [a=b]",
                "f:2: kubelet-arg+ is a key of k3s (write the flags as a mapping below nodeagent)",
            ),
            ("etcd-s3-bucket: b", "schedule backups"),
            ("tls-san+: a", "without the +"),
            (
                "disable: [traefik, local-storage]",
                "f:1: local-storage is a part of k3s",
            ),
            ("apiserver: [--v=2]", "f:1: apiserver takes a mapping"),
            (
                "nodes: 1\nnodes: 2",
                "f:2: the key nodes stands twice (merge the two)",
            ),
            (
                "nodeagent:\n  max-pods: 5\nnodeagent:\n  v: 2",
                "f:3: the key nodeagent stands twice",
            ),
            (
                "node-labels:\n  on: call",
                "YAML reads a key of node-labels as true (put it in quotes)",
            ),
            ("node-labels: {1.10: a}", "as 1.1 "),
            ("nodes:\u{a0}1\nmembers: 1", "line 1 has a no-break space"),
            ("- a", "not a mapping"),
        ] {
            let error = Config::default()
                .add(Path::new("f"), source)
                .expect_err(source)
                .to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn any_text_is_read_or_refused_and_lines_are_within_the_file() {
        const PIECES: [&str; 14] = [
            "nodes",
            "proxy",
            "nodeagent",
            "http",
            ": ",
            ":\n  ",
            "\n",
            "{",
            "}",
            "\"",
            "é",
            "- ",
            "1",
            "# ",
        ];
        let mut random = rand::rngs::StdRng::seed_from_u64(34);
        for _ in 0..3000 {
            let source: String = (0..random.random_range(0..9))
                .map(|_| PIECES[random.random_range(0..PIECES.len())])
                .collect();
            let mut config = Config::default();
            let _ = config.add(Path::new("f"), &source);
            assert!(
                config
                    .entries
                    .iter()
                    .all(|entry| (1..=source.lines().count()).contains(&entry.line)),
                "{source:?}"
            );
        }
    }
}
