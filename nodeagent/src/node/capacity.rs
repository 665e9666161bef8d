//! What the node has, and what of it pods may have.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
pub use nodeagent_host::machine::readings::{Machine, meminfo};
use nodeagent_host::machine::thresholds::{Amount, Thresholds};
use nodeagent_host::resources::{quantity_milli, quantity_value};

pub type Resources = BTreeMap<String, Quantity>;

/// The node's capacity, in the units in which upstream writes it.
pub fn capacity(machine: &Machine, max_pods: u32) -> Resources {
    BTreeMap::from([
        ("cpu".to_owned(), Quantity(machine.cpus.to_string())),
        (
            "memory".to_owned(),
            Quantity(format!("{}Ki", machine.memory_bytes / 1024)),
        ),
        (
            "ephemeral-storage".to_owned(),
            Quantity(format!("{}Ki", machine.disk_bytes / 1024)),
        ),
        ("pods".to_owned(), Quantity(max_pods.to_string())),
    ])
}

/// Capacity without what is reserved and what must stay free.
pub fn allocatable(
    machine: &Machine,
    max_pods: u32,
    reserved: &[Resources],
    thresholds: &Thresholds,
) -> Resources {
    let kept = |name: &str, read: fn(&Quantity) -> i64| -> i64 {
        reserved
            .iter()
            .filter_map(|resources| resources.get(name))
            .map(read)
            .sum()
    };
    let total = |amount: u64| i64::try_from(amount).unwrap_or(i64::MAX);
    let free =
        |threshold: Option<Amount>, of: u64| total(threshold.map_or(0, |amount| amount.of(of)));

    let cpu = total(machine.cpus as u64 * 1000) - kept("cpu", quantity_milli);
    let memory = total(machine.memory_bytes)
        - kept("memory", quantity_value)
        - free(thresholds.memory_available, machine.memory_bytes);
    let disk = total(machine.disk_bytes)
        - kept("ephemeral-storage", quantity_value)
        - free(thresholds.disk_available, machine.disk_bytes);
    let cpu = if cpu % 1000 == 0 {
        (cpu / 1000).to_string()
    } else {
        format!("{cpu}m")
    };
    BTreeMap::from([
        ("cpu".to_owned(), Quantity(cpu)),
        (
            "memory".to_owned(),
            Quantity(format!("{}Ki", memory.max(0) / 1024)),
        ),
        (
            "ephemeral-storage".to_owned(),
            Quantity(disk.max(0).to_string()),
        ),
        ("pods".to_owned(), Quantity(max_pods.to_string())),
    ])
}

/// `cpu=100m`, `memory=1Gi` … as resources.
pub fn parse_reserved(pairs: &[String]) -> Result<Resources, String> {
    let mut resources = Resources::new();
    for pair in pairs.iter().filter(|pair| !pair.is_empty()) {
        let (name, amount) = pair
            .split_once('=')
            .ok_or_else(|| format!("{pair:?} is not resource=amount"))?;
        amount
            .parse::<keelson_formats::quantity::Quantity>()
            .map_err(|error| format!("{pair:?}: {error}"))?;
        resources.insert(name.to_owned(), Quantity(amount.to_owned()));
    }
    Ok(resources)
}

/// The entry for `--kube-reserved` that `--default-reserved-memory` stands for. A small machine
/// keeps most of itself for pods.
pub(crate) fn default_reservation<'a>(
    machine: &Machine,
    bytes: u64,
    mut given: impl Iterator<Item = &'a String>,
) -> Option<String> {
    let mebibytes = bytes.min(machine.memory_bytes / 4) >> 20;
    (mebibytes > 0 && !given.any(|pair| pair.starts_with("memory=")))
        .then(|| format!("memory={mebibytes}Mi"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_reservation_yields_to_the_user_and_to_a_small_machine() {
        for (gibibytes, given, entry) in [
            (4, "cpu=1", Some("memory=512Mi")),
            (1, "", Some("memory=256Mi")),
            (4, "memory=0", None),
        ] {
            let machine = Machine {
                cpus: 2,
                memory_bytes: gibibytes << 30,
                disk_bytes: 0,
            };
            assert_eq!(
                default_reservation(&machine, 512 << 20, [given.to_owned()].iter()).as_deref(),
                entry
            );
        }
    }

    #[test]
    fn allocatable_is_what_is_left() {
        let machine = Machine {
            cpus: 2,
            memory_bytes: 4 << 30,
            disk_bytes: 100 << 30,
        };
        let thresholds = Thresholds::parse(&[
            "memory.available<100Mi".to_owned(),
            "nodefs.available<10%".to_owned(),
        ])
        .expect("thresholds");
        let reserved =
            parse_reserved(&["cpu=100m".to_owned(), "memory=1Gi".to_owned()]).expect("amounts");
        let left = allocatable(&machine, 110, &[reserved], &thresholds);
        let amount = |name: &str| left.get(name).map(|quantity| quantity.0.clone());
        assert_eq!(amount("cpu").as_deref(), Some("1900m"));
        assert_eq!(amount("memory").as_deref(), Some("3043328Ki"));
        assert_eq!(amount("ephemeral-storage").as_deref(), Some("96636764160"));
        assert_eq!(capacity(&machine, 110)["memory"].0, "4194304Ki");
        assert!(parse_reserved(&["cpu".to_owned()]).is_err());
    }
}
