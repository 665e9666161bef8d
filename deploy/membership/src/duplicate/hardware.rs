//! What tells a machine from its clone while the original is off. A hypervisor gives a clone a new
//! system UUID, and keeps that of a VM that it migrates. Host names and MAC addresses do not count,
//! since they change on one machine too.

use std::path::PathBuf;

use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_terminal::Result;
use serde::{Deserialize, Serialize};

/// Either is empty if it is not known.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Hardware {
    machine_id: String,
    system_uuid: String,
}

fn file(layout: &Layout) -> PathBuf {
    layout.configuration().join("machine.json")
}

impl Hardware {
    pub fn of_this_machine() -> Self {
        let line = |path| {
            std::fs::read_to_string(path)
                .unwrap_or_default()
                .trim()
                .to_ascii_lowercase()
        };
        Self {
            machine_id: line("/etc/machine-id"),
            system_uuid: line("/sys/class/dmi/id/product_uuid"),
        }
    }

    /// Nothing is known if the file is missing or damaged, or an earlier release has made the
    /// cluster.
    pub fn recorded(layout: &Layout) -> Self {
        files::json(&file(layout)).unwrap_or_default()
    }

    pub fn record(&self, layout: &Layout) -> Result<()> {
        files::write(
            &file(layout),
            &serde_json::to_vec(self).expect("texts are always JSON"),
            0o600,
        )
    }

    pub fn differs_from(&self, other: &Self) -> bool {
        let differ = |one: &str, other: &str| !one.is_empty() && !other.is_empty() && one != other;
        differ(&self.machine_id, &other.machine_id) || differ(&self.system_uuid, &other.system_uuid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_both_know_can_differ() {
        let of = |id: &str, uuid: &str| Hardware {
            machine_id: id.to_owned(),
            system_uuid: uuid.to_owned(),
        };
        let others = [
            of("a", "b"),
            of("", ""),
            of("a", ""),
            of("a", "c"),
            of("c", ""),
        ];
        assert_eq!(
            others.map(|other| of("a", "b").differs_from(&other)),
            [false, false, false, true, true]
        );
    }
}
