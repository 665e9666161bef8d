//! The settings that all machines share: a configuration file, the files that it names, and
//! manifests.
//!
//! Each machine has a copy of its part, and reads that before its own configuration. So it starts
//! without the store, and its own file wins. A worker's part has nothing of the control plane's,
//! because that may hold credentials.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::files;
use keelson_remote::manifests;
use keelson_terminal::{Error, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::file::{COMPONENTS, Config, Entry, FLAGS, SHARED_FILE};
use crate::settings::is_relative_path;

const MANIFESTS: &str = "manifests";
const REVISION: &str = ".revision";
const MAX_FILES: usize = 1000;
const MAX_BYTES: u64 = 16 << 20;
const MAX_DEPTH: usize = 8;
/// The flags of the node agent that describe one machine.
pub(crate) const OF_ONE_MACHINE: [&str; 4] =
    ["node-external-ip", "node-ip", "node-name", "provider-id"];

/// What a machine can refuse to take from the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum OptOut {
    Upgrades,
    Settings,
    Reboots,
}

impl OptOut {
    pub const ALL: [OptOut; 3] = [OptOut::Upgrades, OptOut::Settings, OptOut::Reboots];
}

/// Reads the key `opt-out` from the machine's own files, as they are now.
pub fn opt_outs(layout: &Layout, cluster: &Cluster) -> Result<Vec<OptOut>> {
    let config = Config::default().with_own_files(layout, None, Some(cluster))?;
    let items: Value = config.of("opt-out").flat_map(Entry::items).collect();
    serde_json::from_value(items).map_err(|error| Error::tried("read opt-out", error))
}

/// Texts by their relative paths.
pub type Files = BTreeMap<String, String>;

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub servers: Files,
    pub witnesses: Files,
    pub workers: Files,
}

/// One machine's part of the settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bundle {
    pub revision: String,
    pub files: Files,
}

/// Whether a key, such as `proxy` or `nodeagent.max-pods`, counts on workers too.
pub fn is_for_nodes(key: &str) -> bool {
    !["apiserver", "controllers", "scheduler", "raftstore"]
        .iter()
        .any(|component| key.starts_with(component))
}

impl Settings {
    /// Reads a configuration file, or the one in a directory, with what belongs to it.
    pub fn read(path: &Path) -> Result<Settings> {
        let in_directory = [SHARED_FILE, "config.yml"]
            .map(|name| path.join(name))
            .into_iter()
            .find(|it| it.exists());
        let file = in_directory.unwrap_or_else(|| {
            if path.is_dir() {
                path.join(SHARED_FILE)
            } else {
                path.to_owned()
            }
        });
        let (base, source) = (file.with_file_name(""), files::text(&file)?);
        let mut config = Config::default();
        config.add(&file, &source)?;
        config.entries.iter().try_for_each(refuse_unshareable)?;
        let select = |has_key: fn(&str) -> bool| {
            Vec::from_iter(config.entries.iter().filter(|it| has_key(&it.key)))
        };

        let mut of_servers = named_paths(&base, &select(|key| !is_for_nodes(key)))?;
        of_servers.insert(MANIFESTS.into());
        let of_nodes = named_paths(&base, &select(is_for_nodes))?;
        if let Some(both) = of_nodes
            .intersection(&of_servers)
            .find(|path| base.join(path).is_dir())
        {
            return Err(Error::new(format!(
                "workers would get all of {}, which has the servers' files",
                both.display()
            ))
            .hint("move the nodes' files into a directory of their own"));
        }
        let mut servers = part(&base, &select(|_| true))?;
        servers.insert(SHARED_FILE.to_owned(), source);
        for name in files::all_names(&base.join(MANIFESTS))? {
            let manifest = Path::new(MANIFESTS).join(name);
            if manifests::is_yaml(&manifest) {
                add(&mut servers, &base, &manifest)?;
            }
        }
        let witnesses = part(&base, &select(|key| key == "raftstore"))?;
        let settings = Settings {
            servers,
            witnesses,
            workers: part(&base, &select(is_for_nodes))?,
        };
        settings.objects(&base)?;
        Ok(settings)
    }

    /// Returns the objects of the manifests, each with its file below `base` and its line. The
    /// version of an API makes no difference.
    fn objects(&self, base: &Path) -> Result<BTreeMap<String, String>> {
        let mut all = BTreeMap::new();
        let is_manifest =
            |path: &Path| path.parent() == Some(Path::new(MANIFESTS)) && manifests::is_yaml(path);
        for (path, text) in self
            .servers
            .iter()
            .filter(|(path, _)| is_manifest(Path::new(path)))
        {
            for (origin, object) in manifests::parse(&base.join(path), text).map_err(Error::new)? {
                let [version, kind, namespace, name] = [
                    "/apiVersion",
                    "/kind",
                    "/metadata/namespace",
                    "/metadata/name",
                ]
                .map(|field| {
                    object
                        .pointer(field)
                        .and_then(Value::as_str)
                        .unwrap_or_default()
                });
                let group = version
                    .split_once('/')
                    .map(|(group, _)| format!(".{group}"))
                    .unwrap_or_default();
                let scope = if matches!(namespace, "" | "default") {
                    String::new()
                } else {
                    format!("{namespace}/")
                };
                all.insert(format!("{kind}{group} {scope}{name}"), origin);
            }
        }
        Ok(all)
    }

    /// Describes the objects of these manifests that those of `next` lack.
    pub fn objects_removed_by(&self, next: &Settings) -> Result<Vec<String>> {
        let (present, kept) = (self.objects(Path::new(""))?, next.objects(Path::new(""))?);
        let removed = present
            .into_iter()
            .filter(|(object, _)| !kept.contains_key(object));
        Ok(removed
            .map(|(object, origin)| format!("{object} ({origin})"))
            .collect())
    }

    pub fn export(mut self, directory: &Path) -> Result<()> {
        self.servers.entry(SHARED_FILE.to_owned()).or_default();
        write(directory, &self.servers)
    }
}

fn refuse_unshareable(entry: &Entry) -> Result<()> {
    let (key, name) = (entry.key.as_str(), entry.name.trim_start_matches('-'));
    let refuse = |what: &str, why: &str| {
        Err(entry
            .error(format!("{what} cannot be shared, because {why}"))
            .hint("put it into each machine's own file"))
    };
    match key {
        "apiserver" if name == "encryption-provider-config" => {
            refuse(name, "going back would make Secrets unreadable")
        }
        "nodeagent" if OF_ONE_MACHINE.contains(&name) => refuse(name, "it describes one machine"),
        "token" | "opt-out" => refuse(key, "it describes one machine"),
        _ if FLAGS.contains(&key) => refuse(key, "it stays in force when it is removed"),
        _ => Ok(()),
    }
}

/// Returns the first component of each relative path. A whole directory goes along, so that its
/// files can name each other.
fn named_paths(base: &Path, entries: &[&Entry]) -> Result<BTreeSet<PathBuf>> {
    let mut paths = BTreeSet::new();
    for entry in entries
        .iter()
        .filter(|entry| COMPONENTS.contains(&entry.key.as_str()))
    {
        let text = entry.text();
        if !is_relative_path(&format!("--{}={text}", entry.name)) {
            continue;
        }
        let path = Path::new(text.trim_start_matches("./"));
        // What a component wrote into the machine's copy would be gone after the next change.
        if !is_below(path) || !base.join(path).exists() || entry.name.ends_with("audit-log-path") {
            return Err(entry
                .error(format!("{text} is no file to read in this directory"))
                .hint("put the file beside the configuration, or give an absolute path that every machine has"));
        }
        paths.extend(path.iter().next().map(PathBuf::from));
    }
    Ok(paths)
}

fn is_below(path: &Path) -> bool {
    path.components()
        .all(|component| matches!(component, Component::Normal(_)))
        && path.file_name().is_some()
}

/// Returns a configuration file of only these entries, with the files that they name.
fn part(base: &Path, entries: &[&Entry]) -> Result<Files> {
    let (mut all, mut document) = (Files::new(), json!({}));
    named_paths(base, entries)?
        .iter()
        .try_for_each(|path| add(&mut all, base, path))?;
    for Entry {
        key, name, value, ..
    } in entries
    {
        let slot = if name.is_empty() {
            &mut document[key]
        } else {
            &mut document[key][name]
        };
        *slot = value.clone();
    }
    match all.insert(SHARED_FILE.to_owned(), format!("{document:#}\n")) {
        Some(_) => Err(
            Error::new(format!("the configuration names a file {SHARED_FILE}"))
                .hint("rename that file"),
        ),
        None => Ok(all),
    }
}

/// Adds a file or a tree.
fn add(all: &mut Files, base: &Path, relative: &Path) -> Result<()> {
    let path = base.join(relative);
    let metadata = path
        .metadata()
        .map_err(|error| Error::file("read", &path, error))?;
    if metadata.is_dir() && relative.iter().count() < MAX_DEPTH {
        let mut visible = files::all_names(&path)?
            .into_iter()
            .filter(|name| !name.as_encoded_bytes().starts_with(b"."));
        return visible.try_for_each(|name| add(all, base, &relative.join(name)));
    }
    let bytes = all.values().map(|text| text.len() as u64).sum::<u64>() + metadata.len();
    if !metadata.is_file() || all.len() > MAX_FILES || bytes > MAX_BYTES {
        let limits = format!(
            "{MAX_FILES} regular files with {} MiB, {MAX_DEPTH} levels deep",
            MAX_BYTES >> 20
        );
        return Err(Error::new(format!(
            "{} cannot be shared: the limits are {limits}",
            path.display()
        )));
    }
    all.insert(relative.display().to_string(), files::text(&path)?);
    Ok(())
}

fn write(directory: &Path, all: &Files) -> Result<()> {
    files::directory(directory, 0o700)?;
    for (path, text) in all {
        if !is_below(Path::new(path)) {
            return Err(Error::new(format!(
                "the path {path} leads out of the shared settings"
            )));
        }
        files::write(&directory.join(path), text.as_bytes(), 0o600)?;
    }
    Ok(())
}

pub fn revision(layout: &Layout) -> Option<String> {
    files::text(&layout.shared_settings().join(REVISION)).ok()
}

/// Reads this machine's copy.
pub fn installed(layout: &Layout) -> Result<Option<Bundle>> {
    let (directory, mut files) = (layout.shared_settings(), Files::new());
    if !files::exists(&directory)? {
        return Ok(None);
    }
    add(&mut files, &directory, Path::new(""))?;
    Ok(Some(Bundle {
        revision: revision(layout).unwrap_or_default(),
        files,
    }))
}

/// Replaces this machine's copy in one step, so that it never starts with a part of its settings
/// after a power cut.
pub fn install(layout: &Layout, bundle: Option<&Bundle>) -> Result<()> {
    let directory = layout.shared_settings();
    let draft = directory.with_added_extension("new");
    files::remove(&draft)?;
    if let Some(Bundle { revision, files }) = bundle {
        write(&draft, files)?;
        files::write(&draft.join(REVISION), revision.as_bytes(), 0o600)?;
    }
    match (bundle.is_some(), files::exists(&directory)?) {
        (true, true) => files::exchange(&draft, &directory)?,
        (true, false) => files::rename(&draft, &directory)?,
        (false, true) => files::rename(&directory, &draft)?,
        (false, false) => {}
    }
    files::remove(&draft)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(config: &str) -> Result<Settings> {
        let directory = tempfile::tempdir().expect("a directory");
        let manifest = "{apiVersion: v1, kind: Secret, metadata: {name: hidden}}";
        let all = [
            ("config.yaml", config),
            ("auth/tokens.csv", "hidden"),
            ("certs.d/registry/ca.crt", "CA"),
            ("manifests/secret.yaml", manifest),
            ("unrelated.key", "private"),
        ];
        write(
            directory.path(),
            &all.map(|(path, text)| (path.to_owned(), text.to_owned()))
                .into(),
        )?;
        Settings::read(directory.path())
    }

    #[test]
    fn a_worker_gets_only_its_part_and_its_own_file_wins() -> Result<()> {
        let settings = read(
            "apiserver: {token-auth-file: ./auth/tokens.csv, oidc-client-id: hidden}\nnode-labels: {a: 1.10, b: }\n\
             nodeagent: {registry-config-path: certs.d, max-pods: 5, v: 2}",
        )?;
        let expected = [
            "auth/tokens.csv",
            "certs.d/registry/ca.crt",
            "config.yaml",
            "manifests/secret.yaml",
        ];
        assert_eq!(Vec::from_iter(settings.servers.keys()), expected);
        assert!(!format!("{:?}", [&settings.workers, &settings.witnesses]).contains("hidden"));

        let root = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(root.path());
        files::write(
            &layout.config_file(),
            b"nodeagent: {max-pods: 7, v: null}",
            0o600,
        )?;
        let bundle = |files| {
            Some(Bundle {
                revision: "1".to_owned(),
                files,
            })
        };
        for bundle in [
            bundle(Files::new()),
            None,
            bundle(settings.servers),
            bundle(settings.workers),
        ] {
            install(&layout, bundle.as_ref())?;
            assert_eq!(installed(&layout)?, bundle);
        }
        let entries = Config::load(&layout, None, None)?.entries;
        let values: Vec<String> = entries
            .iter()
            .map(|entry| format!("{}={}", entry.name, entry.text()))
            .collect();
        assert_eq!(
            values,
            ["a=1.10", "b=", "registry-config-path=certs.d", "max-pods=7"]
        );
        Ok(())
    }

    #[test]
    fn objects_count_as_removed_whatever_becomes_of_their_files() -> Result<()> {
        let with = |file: &str, text: &str| Settings {
            servers: [(format!("manifests/{file}"), text.to_owned())].into(),
            ..Settings::default()
        };
        let text = "{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}}";
        for (next, is_removed) in [
            (Settings::default(), true),
            (with("db.yaml", ""), true),
            (
                with("db.yaml", &text.replace("db", "db, namespace: shop")),
                true,
            ),
            (with("db.yaml", &text.replace("apps", "other")), true),
            (with("old/db.yaml", text), true),
            (with("10-db.yaml", text), false),
            (
                with(
                    "db.yaml",
                    &text
                        .replace("v1", "v2")
                        .replace("db", "db, namespace: default"),
                ),
                false,
            ),
        ] {
            let expected =
                Vec::from_iter(is_removed.then_some("StatefulSet.apps db (manifests/db.yaml:1)"));
            assert_eq!(
                with("db.yaml", text).objects_removed_by(&next)?,
                expected,
                "{next:?}"
            );
        }
        Ok(())
    }

    #[test]
    fn what_cannot_be_shared_or_undone_is_rejected() {
        for (config, expected) in [
            ("\ntls-san: a", "config.yaml:2: tls-san cannot be shared"),
            ("provider-id: a", "one machine"),
            ("opt-out: settings", "one machine"),
            (
                "apiserver: {encryption-provider-config: /a}",
                "Secrets unreadable",
            ),
            (
                "apiserver: {audit-policy-file: missing.yaml}",
                "no file to read",
            ),
            (
                "apiserver: {audit-policy-file: auth/../unrelated.key}",
                "no file to read",
            ),
            (
                "apiserver: {token-auth-file: auth/tokens.csv}\nnodeagent: {config-dir: auth}",
                "workers would get",
            ),
            (
                "nodeagent: {pod-manifest-path: manifests}",
                "workers would get",
            ),
        ] {
            let error = read(config).expect_err(config).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
