//! Takes keys out of the configuration files that no longer fit the machine, and would make the
//! next `keelson up` fail.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::files;
use keelson_terminal::{Error, Result, say};

use crate::file::Config;
use crate::spelling;

/// The keys whose settings differ between the two.
fn outdated(before: &Cluster, now: &Cluster) -> Vec<&'static str> {
    let is_renamed = before.node_names() != now.node_names();
    let has_joined = before.joined.is_none() && now.joined.is_some();
    let keys = [
        (
            "node-ip",
            (before.address, before.second_address) != (now.address, now.second_address),
        ),
        (
            "advertise-address",
            before.advertise_address != now.advertise_address,
        ),
        ("virtual-ip", before.virtual_ip != now.virtual_ip),
        ("binaries", !before.binaries.exists()),
        ("node-name", is_renamed),
        ("name", is_renamed),
        ("members", before.members != now.members || has_joined),
        ("nodes", has_joined),
    ];
    keys.into_iter()
        .filter_map(|(key, is_outdated)| is_outdated.then_some(key))
        .collect()
}

/// Comments do not outlive this, so each file that changes is kept as it was beside it.
pub fn drop_outdated_keys(layout: &Layout, before: &Cluster, now: &Cluster) -> Result<()> {
    let keys = outdated(before, now);
    // A file that cannot be read is reported by the next `up`. A later file may hide the same key
    // of an earlier one.
    while let Ok(config) = Config::load(layout, None, Some(now)) {
        let entries = config
            .entries
            .iter()
            .filter(|entry| keys.contains(&entry.key.as_str()));
        let paths: BTreeSet<_> = entries.map(|entry| &entry.file).collect();
        if paths.is_empty() {
            break;
        }
        for path in paths {
            let (mut content, copy) = (files::yaml(path)?, path.with_added_extension("before"));
            spelling::restore(&mut content, &files::text(path)?);
            let mut dropped = keys.clone();
            dropped.retain(|key| {
                content
                    .as_object_mut()
                    .and_then(|all| all.remove(*key))
                    .is_some()
            });
            let mode = path
                .metadata()
                .map_err(|error| Error::file("read", path, error))?
                .permissions()
                .mode()
                & 0o777;
            files::copy(path, &copy, mode)?;
            files::write(
                path,
                serde_yaml_ng::to_string(&content)
                    .expect("JSON is always YAML")
                    .as_bytes(),
                mode,
            )?;
            say!(
                "Took {} out of {}. The earlier file is {}.",
                dropped.join(", "),
                path.display(),
                copy.display()
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use keelson_machine::cluster::Network;

    use super::*;

    #[test]
    fn only_what_has_changed_is_dropped_and_from_every_file() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(root.path());
        let further = layout
            .config_file()
            .with_added_extension("d")
            .join("a.json");
        let main =
            "\u{feff}# mine\r\nnode-ip: 192.0.2.1\r\nvirtual-ip: 192.0.2.9\r\ntls-san: 1.10\r\n";
        files::write(&layout.config_file(), main.as_bytes(), 0o600)?;
        files::write(&further, br#"{"node-ip": ["192.0.2.1"]}"#, 0o600)?;
        let before = Cluster::new(0, Network::Host, 1, 1, root.path().to_owned());
        drop_outdated_keys(
            &layout,
            &before,
            &Cluster {
                address: Some([192, 0, 2, 2].into()),
                ..before.clone()
            },
        )?;
        let left: Vec<String> = Config::load(&layout, None, None)?
            .entries
            .into_iter()
            .map(|entry| entry.text())
            .collect();
        assert_eq!(left, ["1.10", "192.0.2.9"]);
        assert!(
            files::text(&layout.config_file().with_added_extension("before"))?.contains("# mine")
        );
        Ok(())
    }
}
