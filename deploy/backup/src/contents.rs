//! Reads the files that go into a backup: the configuration directory, the manifests, and all that
//! the configuration names.
//!
//! A symbolic link counts as what it leads to. What cannot be read is named as missing, and does
//! not cost the backup.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};

use keelson_formats::json::Limits;
use keelson_formats::yaml::parse_yaml;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::files;
use keelson_machine::files::relocate::LOST_AND_FOUND;
use keelson_machine::files::retried;
use keelson_machine::pki::Pairs;
use keelson_remote::manifests;
use keelson_terminal::Result;

use super::archive::{ELSEWHERE, Entry, Missing};
use super::references::{self, Kind, Reference};

/// The entries of the configuration directory that a backup leaves out. A token may have been
/// revoked since, a member's record belongs to the former store, and the schedule is in the store.
/// With an import's record, a trial restore could move the real volumes.
const LEFT_OUT: [&str; 6] = [
    "tokens",
    "members",
    "backups.json",
    "backups.key",
    "import.json",
    LOST_AND_FOUND,
];
const MAX_ENTRIES: usize = 10_000;
const MAX_BYTES: u64 = 256 << 20;
/// A file of this size fits whatever came before it, so that no large one pushes a key out.
const SMALL_BYTES: u64 = 64 << 10;

#[derive(Default)]
pub struct Contents {
    pub entries: Vec<Entry>,
    pub missing: Vec<Missing>,
    pub bytes: u64,
    held: BTreeSet<PathBuf>,
}

/// A file's path, and its content.
type Visit<'a> = dyn FnMut(&Path, &[u8]) + 'a;

pub fn read(layout: &Layout, cluster: &Cluster) -> Result<Contents> {
    let (mut contents, inside) = (Contents::default(), Layout::new(""));
    let pairs = Pairs::lock(layout)?;
    let mut names = files::names(&layout.configuration());
    names.retain(|name| !LEFT_OUT.contains(&name.as_str()) && !name.ends_with(".new"));
    // What the cluster cannot do without comes before what may reach a limit.
    names.sort_by_key(|name| name != "pki" && layout.configuration().join(name).is_dir());
    for name in names {
        contents.add(
            &layout.configuration().join(&name),
            &inside.configuration().join(&name),
            &mut |_, _| {},
        );
    }
    drop(pairs);
    for file in files::entries(&layout.manifests())
        .into_iter()
        .filter(|file| manifests::is_yaml(file))
    {
        contents.add(
            &file,
            &inside
                .manifests()
                .join(file.file_name().unwrap_or_default()),
            &mut |_, _| {},
        );
    }
    contents.add_references(layout, cluster);
    Ok(contents)
}

/// Without `.` and `..`, as a restore lays it out.
pub fn normalized(path: &Path) -> PathBuf {
    let mut normal = PathBuf::from("/");
    for component in path.components() {
        match component {
            Component::Normal(name) => normal.push(name),
            Component::ParentDir => drop(normal.pop()),
            _ => {}
        }
    }
    normal
}

/// Where a backup holds a file that is named by this absolute path.
pub fn elsewhere(path: &Path) -> PathBuf {
    Path::new(ELSEWHERE).join(normalized(path).strip_prefix("/").expect("it is absolute"))
}

/// What a file names, with absolute paths, and whether each was relative.
fn named_by(file: &Path, content: &[u8], kind: Kind) -> Vec<(PathBuf, Kind, bool)> {
    let text = keelson_formats::text::decode_lossy(content);
    let named = match kind {
        Kind::Document => parse_yaml(text.as_bytes(), &Limits::default())
            .ok()
            .map(|parsed| references::of_document(&parsed.value)),
        Kind::Registries if file.ends_with("hosts.toml") => toml::from_str(&text)
            .ok()
            .as_ref()
            .map(references::of_hosts),
        _ => None,
    };
    let resolve = |(path, kind): Reference| {
        // A kubeconfig's paths begin at its directory, and those in a file of flags at the root.
        let (beside, from_root) = (file.with_file_name(&path), Path::new("/").join(&path));
        match beside.exists() || !from_root.exists() {
            true => (beside, kind, !path.starts_with('/')),
            false => (from_root, kind, false),
        }
    };
    named.into_iter().flatten().map(resolve).collect()
}

impl Contents {
    fn add_references(&mut self, layout: &Layout, cluster: &Cluster) {
        let mut first = references::of_flags(cluster);
        first.extend(
            references::by_default(cluster)
                .into_iter()
                .filter(|(path, _)| Path::new(path).exists()),
        );
        let first = first
            .into_iter()
            .map(|(path, kind)| (Path::new("/").join(path), kind, true));
        let mut queue: VecDeque<(PathBuf, Kind, bool)> = first.collect();
        if let Some(file) = cluster
            .settings
            .as_ref()
            .and_then(|settings| settings.file.clone())
        {
            let further =
                Some(file.with_added_extension("d")).filter(|directory| directory.exists());
            queue.extend(
                [file]
                    .into_iter()
                    .chain(further)
                    .map(|path| (path, Kind::Data, true)),
            );
        }
        let (own, mut seen) = (normalized(&layout.configuration()), BTreeSet::new());
        // A restore below another root moves the configuration directory, and corrects the flags
        // but not what files say.
        while let Some((path, kind, can_move)) = queue.pop_front() {
            if seen.len() >= MAX_ENTRIES || !seen.insert((normalized(&path), kind, can_move)) {
                continue;
            }
            if kind == Kind::Binary {
                self.name_as_missing(&path, "programs and their sockets are not backed up");
                continue;
            }
            let below = normalized(&path)
                .strip_prefix(&own)
                .ok()
                .filter(|_| can_move)
                .map(Path::to_owned);
            let moves = below.is_some();
            let inside = below.map_or_else(
                || elsewhere(&path),
                |below| Layout::new("").configuration().join(below),
            );
            if let Err(error) = path.symlink_metadata() {
                self.name_as_missing(&path, error);
            }
            self.add(&path, &inside, &mut |file, content| {
                let named = named_by(file, content, kind)
                    .into_iter()
                    .take(MAX_ENTRIES.saturating_sub(queue.len()));
                queue.extend(
                    named.map(|(path, kind, is_relative)| (path, kind, moves && is_relative)),
                );
            });
        }
    }

    fn name_as_missing(&mut self, path: &Path, reason: impl std::fmt::Display) {
        let path = path.display().to_string();
        if self.missing.len() < MAX_ENTRIES && !self.missing.iter().any(|known| known.path == path)
        {
            self.missing.push(Missing {
                path,
                reason: reason.to_string(),
            });
        }
    }

    /// A file or a tree.
    fn add(&mut self, path: &Path, inside: &Path, visit: &mut Visit<'_>) {
        self.add_below(path, inside, &[], visit);
    }

    /// `above` are the device and inode numbers of the directories on the way.
    fn add_below(
        &mut self,
        path: &Path,
        inside: &Path,
        above: &[(u64, u64)],
        visit: &mut Visit<'_>,
    ) {
        match retried(|| self.try_to_add(path, inside, above, visit)) {
            // It was in its directory a moment ago, as the draft of another file is.
            Err(error) if error.kind() == io::ErrorKind::NotFound && !path.is_symlink() => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.name_as_missing(path, "the link leads nowhere")
            }
            Err(error) => self.name_as_missing(path, error),
            Ok(()) => {}
        }
    }

    fn try_to_add(
        &mut self,
        path: &Path,
        inside: &Path,
        above: &[(u64, u64)],
        visit: &mut Visit<'_>,
    ) -> io::Result<()> {
        let (metadata, is_new) = (path.metadata()?, !self.held.contains(inside));
        let (mode, identity) = (metadata.mode() & 0o777, (metadata.dev(), metadata.ino()));
        if is_new && self.entries.len() >= MAX_ENTRIES {
            return Err(io::Error::other(format!(
                "a backup holds {MAX_ENTRIES} files at most"
            )));
        }
        if metadata.is_dir() {
            if above.contains(&identity) {
                return Err(io::Error::other("the link leads to a directory above it"));
            }
            let names = std::fs::read_dir(path)?
                .take(MAX_ENTRIES + 1)
                .map(|entry| Ok(entry?.file_name()));
            let mut names: BTreeSet<_> = names.collect::<io::Result<_>>()?;
            names.retain(|name| !keelson_files::is_draft(name) && name != LOST_AND_FOUND);
            self.hold(inside, mode | 0o700, None);
            let above = [above, &[identity]].concat();
            names.iter().for_each(|name| {
                self.add_below(&path.join(name), &inside.join(name), &above, visit)
            });
            return Ok(());
        }
        if !metadata.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        let most = if is_new {
            MAX_BYTES.saturating_sub(self.bytes).max(SMALL_BYTES)
        } else {
            MAX_BYTES
        };
        let too_large = || {
            io::Error::other(format!(
                "a backup holds {} MiB of files at most",
                MAX_BYTES >> 20
            ))
        };
        if metadata.len() > most {
            return Err(too_large());
        }
        let (mut options, mut content) = (std::fs::OpenOptions::new(), Vec::new());
        // A pipe may have taken its place by now.
        options
            .read(true)
            .custom_flags(nix::libc::O_NONBLOCK)
            .open(path)?
            .take(most + 1)
            .read_to_end(&mut content)?;
        if content.len() as u64 > most {
            return Err(too_large());
        }
        visit(path, &content);
        self.hold(inside, mode, Some(content));
        Ok(())
    }

    fn hold(&mut self, inside: &Path, mode: u32, content: Option<Vec<u8>>) {
        if self.held.insert(inside.to_owned()) {
            self.bytes += content.as_ref().map_or(0, |content| content.len() as u64);
            self.entries.push(Entry {
                path: inside.to_owned(),
                mode,
                content,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use keelson_machine::cluster::{Network, Settings};

    use super::*;

    #[test]
    fn every_file_that_is_named_is_held_or_missing() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let (layout, at) = (Layout::new(root.path()), |path: &str| {
            root.path().join(path)
        });
        let top = root.path().display().to_string();
        for (path, text) in [
            (
                "etc/keelson/admission.yaml",
                "kind: AdmissionConfiguration\nplugins: [{path: ../../hooks/plugin.yaml}]".into(),
            ),
            (
                "hooks/plugin.yaml",
                format!("\u{feff}kubeConfigFile: {top}/hooks/kubeconfig\r\n"),
            ),
            (
                "hooks/kubeconfig",
                "a: {certificate-authority: ca.pem, client-key: lost.pem, kubeconfig: kubeconfig}"
                    .into(),
            ),
            ("real/ca.pem", "CA".into()),
            (
                "certs.d/registry:5000/hosts.toml",
                format!("[host.'https://m']\nca = '{top}/real/mirror.pem'"),
            ),
            ("real/mirror.pem", "CA".into()),
            ("mine.yaml", String::new()),
            ("mine.yaml.d/more.yaml", String::new()),
            (
                "var/lib/keelson/manifests/app.yaml",
                "hostPath: {path: /etc}".into(),
            ),
            ("etc/keelson/members/member-1", String::new()),
            ("etc/keelson/tokens/a", String::new()),
        ] {
            files::write(&at(path), text.as_bytes(), 0o600)?;
        }
        for (target, link) in [
            ("real/ca.pem", "hooks/ca.pem"),
            ("gone", "etc/keelson/dangling"),
            ("certs.d", "certs.d/loop"),
        ] {
            symlink(at(target), at(link)).expect("a link");
        }
        nix::unistd::mkfifo(&at("etc/keelson/pipe"), nix::sys::stat::Mode::S_IRWXU)
            .expect("a pipe");
        let mut cluster = Cluster::new(0, Network::Host, 1, 1, PathBuf::new());
        let flags = [
            format!("--admission-control-config-file={top}/etc/keelson/admission.yaml"),
            format!("--registry-config-path={top}/certs.d"),
            format!("--audit-log-path={top}/audit.log"),
            format!("--runtime-handler=crun={top}/crun"),
        ];
        cluster.extra_flags.insert("any".into(), flags.into());
        cluster.settings = Some(Settings {
            file: Some(at("mine.yaml")),
            ..Settings::default()
        });

        let contents = read(&layout, &cluster)?;
        let held = contents
            .entries
            .iter()
            .filter(|entry| entry.content.is_some());
        let held: BTreeSet<String> = held
            .map(|entry| entry.path.display().to_string().replace(&top, ""))
            .collect();
        let expected = [
            "etc/keelson/admission.yaml",
            "files/certs.d/registry:5000/hosts.toml",
            "files/hooks/ca.pem",
            "files/hooks/kubeconfig",
            "files/hooks/plugin.yaml",
            "files/mine.yaml",
            "files/mine.yaml.d/more.yaml",
            "files/real/mirror.pem",
            "var/lib/keelson/manifests/app.yaml",
        ];
        assert_eq!(Vec::from_iter(held), expected);
        let missing: BTreeSet<String> = contents
            .missing
            .iter()
            .map(|it| it.path.replace(&top, ""))
            .collect();
        let expected = [
            "/certs.d/loop",
            "/crun",
            "/etc/keelson/dangling",
            "/etc/keelson/pipe",
            "/hooks/lost.pem",
        ];
        assert_eq!(Vec::from_iter(missing), expected);
        Ok(())
    }
}
