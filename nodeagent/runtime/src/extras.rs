//! What devices, huge pages and volumes add to the spec of a container.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use oci_spec::runtime::{LinuxHugepageLimit, Spec};

use super::cgroup::Cgroups;
use super::{Error, cdi};

#[derive(Clone, Debug, Default)]
pub struct Extras {
    /// Fully qualified names, such as `nvidia.com/gpu=0`.
    pub cdi_devices: Vec<String>,
    /// What `/var/lib/kubelet` stands for in the paths of CDI specs.
    pub kubelet_directory: PathBuf,
    /// For the OCI runtime and its hooks.
    pub annotations: BTreeMap<String, String>,
    pub huge_pages: Vec<HugePageLimit>,
    /// The container's end syncs the disk that its writable layer is on, and with it the volumes
    /// there.
    pub syncs_at_exit: bool,
    /// The ID of the image for which the spec's name stands, where the node's tag may name another.
    pub image_id: Option<String>,
}

#[derive(Clone, Debug)]
pub struct HugePageLimit {
    /// Such as `2MB`.
    pub page_size: String,
    /// Bytes.
    pub of_container: i64,
    pub of_pod: i64,
}

impl Extras {
    /// Reads CDI specs and device nodes, and limits the huge pages of the pod's cgroup. Blocks.
    pub(super) fn apply(
        self,
        mut spec: Spec,
        cgroups: &Cgroups,
        pod_cgroup: &str,
    ) -> Result<Spec, Error> {
        for (key, value) in self.annotations {
            spec.annotations_mut()
                .get_or_insert_default()
                .entry(key)
                .or_insert(value);
        }
        if !self.cdi_devices.is_empty() {
            cdi::inject(
                &mut spec,
                &self.cdi_devices,
                &cdi::DIRECTORIES.map(Path::new),
                &self.kubelet_directory,
            )
            .map_err(|error| Error::InvalidSpec(format!("CDI device injection failed: {error}")))?;
        }
        // runc refuses a limit for which there is no controller.
        if self.huge_pages.is_empty() || !cgroups.has("hugetlb") {
            return Ok(spec);
        }
        let resources = spec
            .linux_mut()
            .get_or_insert_default()
            .resources_mut()
            .get_or_insert_default();
        for HugePageLimit {
            page_size,
            of_container,
            of_pod,
        } in self.huge_pages
        {
            cgroups.limit_huge_pages(pod_cgroup, &page_size, of_pod)?;
            let mut limit = LinuxHugepageLimit::default();
            limit.set_page_size(page_size).set_limit(of_container);
            resources
                .hugepage_limits_mut()
                .get_or_insert_default()
                .push(limit);
        }
        Ok(spec)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use super::*;

    #[test]
    fn huge_pages_are_limited_where_the_controller_is() {
        let limited = json!([{"pageSize": "2MB", "limit": 2_097_152}]);
        for (mounts, file, expected) in [
            (
                &["cgroup2 cgroup2 rw"][..],
                "hugetlb.2MB.max",
                Some(&limited),
            ),
            (
                &["cgroup cgroup rw,cpu", "cgroup cgroup rw,hugetlb"],
                "hugetlb.2MB.rsvd.limit_in_bytes",
                Some(&limited),
            ),
            (
                &["cgroup cgroup rw,cpu", "cgroup2 cgroup2 rw"],
                "hugetlb.2MB.max",
                None,
            ),
        ] {
            let root = tempfile::tempdir().expect("a directory");
            let file = root.path().join("pod").join(file);
            fs::create_dir(root.path().join("pod")).expect("made");
            fs::write(root.path().join("cgroup.controllers"), "cpu hugetlb pids").expect("written");
            fs::write(&file, "max").expect("written");
            let line = |kind: &&str| format!("1 0 0:1 / {} rw - {kind}\n", root.path().display());
            let cgroups = Cgroups::from_mountinfo(&mounts.iter().map(line).collect::<String>());

            let limit = HugePageLimit {
                page_size: "2MB".into(),
                of_container: 2 << 20,
                of_pod: 4 << 20,
            };
            let extras = Extras {
                huge_pages: vec![limit],
                ..Extras::default()
            };
            let spec = json!(
                extras
                    .apply(Spec::default(), &cgroups, "/pod")
                    .expect("applied")
            );
            let limits = spec["linux"]["resources"].get("hugepageLimits");
            assert_eq!(limits, expected, "{mounts:?}");
            assert_eq!(
                fs::read_to_string(file).expect("read"),
                expected.map_or("max", |_| "4194304")
            );
        }
    }
}
