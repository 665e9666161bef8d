//! Huge pages: the pools that the kernel has, as resources of the node such as `hugepages-2Mi`, and
//! what pods ask of them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::LazyLock;

use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_formats::quantity;
use keelson_formats::quantity::Format;
use nodeagent_host::resources::quantity_value;

use crate::spec;

const PREFIX: &str = "hugepages-";
const MEDIUM: &str = "HugePages";

type Resources = BTreeMap<String, Quantity>;

/// The pages of one size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pool {
    /// Bytes of one page.
    pub page_size: i64,
    pub pages: i64,
}

impl Pool {
    pub fn resource(self) -> String {
        format!("{PREFIX}{}", binary(self.page_size))
    }

    /// The size as it stands in the names of cgroup files: `64KB`, `2MB`, `1GB`.
    pub fn cgroup_size(self) -> String {
        match self.page_size {
            size if size >= 1 << 30 => format!("{}GB", size >> 30),
            size if size >= 1 << 20 => format!("{}MB", size >> 20),
            size => format!("{}KB", size >> 10),
        }
    }

    fn bytes(self) -> i64 {
        self.page_size.saturating_mul(self.pages)
    }
}

/// As they were when the agent started.
pub fn pools() -> &'static [Pool] {
    static POOLS: LazyLock<Vec<Pool>> =
        LazyLock::new(|| read(Path::new("/sys/kernel/mm/hugepages")));
    &POOLS
}

fn read(directory: &Path) -> Vec<Pool> {
    let pool = |entry: std::fs::DirEntry| {
        let kibibytes: i64 = entry
            .file_name()
            .to_str()?
            .strip_prefix(PREFIX)?
            .strip_suffix("kB")?
            .parse()
            .ok()?;
        let pages = std::fs::read_to_string(entry.path().join("nr_hugepages"))
            .ok()?
            .trim()
            .parse()
            .ok()?;
        Some(Pool {
            page_size: kibibytes.checked_mul(1024)?,
            pages,
        })
    };
    let mut pools: Vec<Pool> = std::fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(pool)
        .collect();
    pools.sort();
    pools
}

pub fn in_capacity(mut capacity: Resources, pools: &[Pool]) -> Resources {
    capacity.extend(
        pools
            .iter()
            .map(|pool| (pool.resource(), Quantity(binary(pool.bytes())))),
    );
    capacity
}

/// What is in the pools cannot be used as ordinary memory.
pub fn in_allocatable(mut allocatable: Resources, pools: &[Pool]) -> Resources {
    let pooled: i64 = pools.iter().map(|pool| pool.bytes()).sum();
    if let Some(memory) = allocatable.get_mut("memory") {
        memory.0 = format!("{}Ki", (quantity_value(memory) - pooled).max(0) / 1024);
    }
    in_capacity(allocatable, pools)
}

/// The limit in bytes that `resources` sets for the pool.
pub fn limit(resources: Option<&ResourceRequirements>, pool: Pool) -> Option<i64> {
    resources?
        .limits
        .as_ref()?
        .get(&pool.resource())
        .map(quantity_value)
}

/// The page size of an emptyDir with the medium `HugePages` or `HugePages-SIZE`; none for other
/// media. Errors are upstream's texts.
pub fn of_medium(medium: &str, pod: &Pod) -> Result<Option<i64>, String> {
    let Some(suffix) = medium.strip_prefix(MEDIUM) else {
        return Ok(None);
    };
    let bytes = |size: &str| quantity_value(&Quantity(size.to_owned()));
    let of_containers = spec::all_containers(pod).map(|(container, _)| &container.resources);
    let requests = of_containers
        .chain([&spec::spec(pod).resources])
        .flatten()
        .flat_map(|one| &one.requests)
        .flatten();
    let mut sizes: BTreeSet<i64> = requests
        .filter_map(|(name, _)| name.strip_prefix(PREFIX))
        .map(bytes)
        .collect();
    if let Some(named) = suffix.strip_prefix('-') {
        sizes.retain(|size| *size == bytes(named));
    }
    match sizes.len() {
        0 => Err(format!(
            "medium {medium}: hugePages storage requested, but there is no resource request for huge pages"
        )),
        1 => Ok(sizes.pop_first()),
        _ => Err(format!(
            "medium: {medium} can't be used if container requests multiple huge page sizes"
        )),
    }
}

fn binary(bytes: i64) -> String {
    quantity::Quantity::units(bytes, Format::BinarySi).to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_kernels_pools_are_resources_and_no_longer_memory() {
        let sysfs = tempfile::tempdir().expect("a directory");
        for (name, pages) in [
            ("hugepages-2048kB", "512\n"),
            ("hugepages-1048576kB", "0\n"),
            ("hugepages-64kB", "16"),
        ] {
            std::fs::create_dir(sysfs.path().join(name)).expect("made");
            std::fs::write(sysfs.path().join(name).join("nr_hugepages"), pages).expect("written");
        }
        let pools = read(sysfs.path());
        assert_eq!(
            pools
                .iter()
                .map(|pool| pool.cgroup_size())
                .collect::<Vec<_>>(),
            ["64KB", "2MB", "1GB"]
        );
        let allocatable = in_allocatable(
            [("memory".to_owned(), Quantity("2Gi".into()))].into(),
            &pools,
        );
        let expected = json!({"hugepages-1Gi": "0", "hugepages-2Mi": "1Gi", "hugepages-64Ki": "1Mi", "memory": "1047552Ki"});
        assert_eq!(json!(allocatable), expected);
    }

    #[test]
    fn a_volume_takes_the_page_size_that_its_pod_requests() {
        let pod = |requests| -> Pod {
            let pod = json!({"spec": {"containers": [{"name": "a", "resources": {"requests": requests}}]}});
            serde_json::from_value(pod).expect("a pod")
        };
        let one = pod(json!({"hugepages-2Mi": "4Mi"}));
        let two = pod(json!({"hugepages-2Mi": "4Mi", "hugepages-1Gi": "1Gi"}));
        assert_eq!(of_medium("Memory", &one), Ok(None));
        assert_eq!(of_medium("HugePages", &one), Ok(Some(2 << 20)));
        assert_eq!(of_medium("HugePages-1Gi", &two), Ok(Some(1 << 30)));
        assert!(
            of_medium("HugePages", &two)
                .is_err_and(|error| error.contains("multiple huge page sizes"))
        );
        assert!(
            of_medium("HugePages-1Gi", &one)
                .is_err_and(|error| error.contains("no resource request"))
        );
    }
}
