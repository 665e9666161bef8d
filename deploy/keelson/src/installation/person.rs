//! The person at the terminal: who types `sudo` gets a kubeconfig of their own, so that their
//! `kubectl` works at once.

use std::path::{Path, PathBuf};

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::files;
use keelson_terminal::{Error, Result};
use nix::unistd::{User, chown};
use serde_json::Value;

/// What a person's `kubectl` reads by default.
const DEFAULT: &str = ".kube/config";

/// What a person has to type next, if anything.
pub struct Given {
    pub file: PathBuf,
    /// `kubectl` finds it by itself.
    pub is_default: bool,
}

/// Copies the administrator's kubeconfig to who called this by sudo. None: nobody did. A file of
/// somebody else's clusters stays as it is.
pub fn give(layout: &Layout, cluster: &Cluster) -> Result<Option<Given>> {
    let Some(person) = behind_sudo() else {
        return Ok(None);
    };
    let own = layout.kubeconfig("admin");
    let text = files::read(&own)?;
    let Some(file) = kubeconfig_paths(layout, cluster, &person)
        .into_iter()
        .find(|file| is_free(file))
    else {
        return Ok(None);
    };
    let directory = file.parent().unwrap_or(&person.dir).to_owned();
    let is_new = !directory.exists();
    files::write(&file, &text, 0o600)?;
    for path in [is_new.then_some(&directory), Some(&file)]
        .into_iter()
        .flatten()
    {
        chown(path, Some(person.uid), Some(person.gid))
            .map_err(|error| Error::file("give away", path, error.into()))?;
    }
    Ok(Some(Given {
        is_default: file.ends_with(DEFAULT),
        file,
    }))
}

/// Takes away what was given for the cluster that goes.
pub fn take_back(layout: &Layout, cluster: &Cluster) -> Result<()> {
    let Some(person) = behind_sudo() else {
        return Ok(());
    };
    let authority = |file: &Path| single_authority(&std::fs::read_to_string(file).ok()?);
    let Some(own) = authority(&layout.kubeconfig("admin")) else {
        return Ok(());
    };
    let given = kubeconfig_paths(layout, cluster, &person);
    given
        .iter()
        .filter(|file| authority(file).as_ref() == Some(&own))
        .try_for_each(|file| files::remove(file))
}

/// The machine's own cluster has the default path, unless that is taken; each other one has a path
/// with its slot.
fn kubeconfig_paths(layout: &Layout, cluster: &Cluster, person: &User) -> Vec<PathBuf> {
    let own = format!(".kube/keelson{}", cluster.slot);
    let is_main = layout.root() == Path::new("/");
    let indices = [is_main.then(|| DEFAULT.to_owned()), Some(own)];
    indices
        .into_iter()
        .flatten()
        .map(|path| person.dir.join(path))
        .collect()
}

fn behind_sudo() -> Option<User> {
    let name = std::env::var("SUDO_USER").ok()?;
    User::from_name(&name)
        .ok()?
        .filter(|person| !person.uid.is_root() && person.dir.is_dir())
}

/// Nothing is there, or only what an earlier cluster of ours left.
fn is_free(file: &Path) -> bool {
    match std::fs::read_to_string(file) {
        Ok(text) => text.trim().is_empty() || single_authority(&text).is_some(),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

/// The CA in a kubeconfig that knows one cluster, as `give` writes it. One that
/// `keelson kubeconfig` has printed on another machine has the same name, and another address.
fn single_authority(text: &str) -> Option<String> {
    let configuration: Value =
        keelson_formats::yaml::from_slice(text.as_bytes(), &Default::default()).ok()?;
    let [only] = configuration["clusters"].as_array()?.as_slice() else {
        return None;
    };
    let authority = only["cluster"]["certificate-authority-data"].as_str()?;
    let is_local = only["cluster"]["server"]
        .as_str()?
        .starts_with("https://127.0.0.1:");
    // A kubeconfig with `tls-server-name` reaches the server through a tunnel or a published port.
    let is_given = is_local && only["cluster"]["tls-server-name"].is_null();
    (only["name"] == "keelson" && is_given).then(|| authority.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_ours_is_replaced() {
        let entry = |name: &str, server: &str| {
            format!(
                "{{name: {name}, cluster: {{certificate-authority-data: QQ==, server: {server}}}}}"
            )
        };
        let (local, one) = ("'https://127.0.0.1:6443'", |entry: String| {
            format!("clusters: [{entry}]")
        });
        let table = [
            (one(entry("keelson", local)), Some("QQ==")),
            (one(entry("prod", local)), None),
            (one(entry("keelson", "'https://192.0.2.1:6443'")), None),
            (
                one(entry(
                    "keelson",
                    &format!("{local}, tls-server-name: kubernetes"),
                )),
                None,
            ),
            (
                format!("clusters: [{}, {{name: b}}]", entry("keelson", local)),
                None,
            ),
            ("clusters: null".to_owned(), None),
            ("[".to_owned(), None),
        ];
        for (text, expected) in table {
            assert_eq!(single_authority(&text).as_deref(), expected, "{text}");
        }
    }
}
