//! `status.nodeInfo`.

use k8s_openapi::api::core::v1::{NodeSwapStatus, NodeSystemInfo};
use keelson_process::version;

/// `container_runtime` is `containerd://1.6.20` and the like.
pub fn read(container_runtime: String) -> NodeSystemInfo {
    let line = |path: &str| {
        std::fs::read_to_string(path)
            .unwrap_or_default()
            .trim()
            .to_owned()
    };
    NodeSystemInfo {
        architecture: architecture().to_owned(),
        boot_id: line("/proc/sys/kernel/random/boot_id"),
        container_runtime_version: container_runtime,
        kernel_version: line("/proc/sys/kernel/osrelease"),
        kube_proxy_version: String::new(),
        kubelet_version: version::of_kubernetes(),
        machine_id: line("/etc/machine-id"),
        operating_system: "linux".to_owned(),
        os_image: os_image(&line("/etc/os-release")),
        running_in_user_namespace: None,
        swap: swap_capacity().map(|bytes| NodeSwapStatus {
            capacity: Some(bytes),
        }),
        system_uuid: line("/sys/class/dmi/id/product_uuid"),
    }
}

/// Returns the machine's swap in bytes, if it has any.
pub(crate) fn swap_capacity() -> Option<i64> {
    i64::try_from(nodeagent_host::machine::readings::meminfo("SwapTotal").ok()?)
        .ok()
        .filter(|bytes| *bytes > 0)
}

/// Returns the CPU architecture under its Go name.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn os_image(release: &str) -> String {
    let name = release
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="));
    name.map_or_else(
        || "Unknown".to_owned(),
        |name| name.trim_matches('"').to_owned(),
    )
}
