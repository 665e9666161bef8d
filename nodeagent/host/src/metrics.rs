//! What the kubelet counts of its own work, under its names.

use std::path::{Path, PathBuf};
use std::time::Instant;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, PodStatus};
use keelson_client::Kubeconfig;
use keelson_process::metrics::{Buckets, Counters, Gauges, Histograms, Metrics};

const OPERATION: &[&str] = &["operation_type"];
const USUAL: Buckets = Buckets::Listed(&[
    0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
]);

static OPERATIONS: Counters = Counters::new(
    "kubelet_runtime_operations_total",
    "Runtime operations",
    OPERATION,
);
static ERRORS: Counters = Counters::new(
    "kubelet_runtime_operations_errors_total",
    "Runtime operations that failed",
    OPERATION,
);
static OPERATION_SECONDS: Histograms = Histograms::new(
    "kubelet_runtime_operations_duration_seconds",
    "How long a runtime operation took",
    OPERATION,
    Buckets::Exponential(0.005, 2.5, 14),
);
pub static POD_WORK: Histograms = Histograms::new(
    "kubelet_pod_worker_duration_seconds",
    "How long a step in the life of a pod took",
    OPERATION,
    USUAL,
);
pub static POD_START: Histograms = Histograms::new(
    "kubelet_pod_start_duration_seconds",
    "From when the agent first saw a pod until it runs",
    &[],
    Buckets::Listed(&[
        0.5, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 20.0, 30.0, 45.0, 60.0, 120.0, 180.0, 240.0,
        300.0, 360.0, 480.0, 600.0, 900.0, 1200.0, 1800.0, 2700.0, 3600.0,
    ]),
);
static CGROUPS: Histograms = Histograms::new(
    "kubelet_cgroup_manager_duration_seconds",
    "Changes of pods' cgroups",
    OPERATION,
    USUAL,
);
static STORAGE: Histograms = Histograms::new(
    "storage_operation_duration_seconds",
    "How long it took to set up all volumes of a pod",
    &["operation_name", "status"],
    Buckets::Listed(&[
        0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 25.0, 50.0, 120.0, 300.0, 600.0,
    ]),
);
static USER_NAMESPACED: Counters = Counters::new(
    "kubelet_started_user_namespaced_pods_total",
    "Sandboxes with a user namespace that were started",
    &[],
);
static USER_NAMESPACED_ERRORS: Counters = Counters::new(
    "kubelet_started_user_namespaced_pods_errors_total",
    "Sandboxes and containers with a user namespace that could not be started",
    &[],
);
static TERMINATED: Counters = Counters::new(
    "kubelet_terminated_containers_total",
    "Container terminations",
    &["container_type", "exit_code", "reason"],
);
pub static EVICTIONS: Counters = Counters::new(
    "kubelet_evictions",
    "Pods that were evicted",
    &["eviction_signal"],
);
pub static DAMAGE: Counters = Counters::new(
    "keelson_nodeagent_damage_total",
    "Images, volumes and databases of the runtime that were found damaged or lost",
    &["kind"],
);
pub static UNUSABLE: Gauges = Gauges::new(
    "keelson_nodeagent_unusable",
    "Images and volumes that are damaged or lost, and not repaired",
    &["kind"],
);
static CLIENT_TTL: Gauges = Gauges::new(
    "kubelet_certificate_manager_client_ttl_seconds",
    "Seconds until the client certificate expires",
    &[],
);
static SERVER_TTL: Gauges = Gauges::new(
    "kubelet_certificate_manager_server_ttl_seconds",
    "Seconds until the serving certificate expires",
    &[],
);

/// An operation has ended that the kubelet would have asked of its runtime by this name.
pub fn runtime_operation(name: &str, succeeded: bool, began: Instant) {
    OPERATIONS.inc(&[name]);
    ERRORS.add(&[name], (!succeeded).into());
    OPERATION_SECONDS.time(&[name], began.elapsed());
}

/// The sandbox, or a container, of a pod with `hostUsers: false` was started or has failed to.
pub fn user_namespaced_start(is_sandbox: bool, succeeded: bool) {
    USER_NAMESPACED.add(&[], is_sandbox.into());
    USER_NAMESPACED_ERRORS.add(&[], (!succeeded).into());
}

/// Counts the containers that the newer status of a pod is the first to show as terminated.
pub fn terminations(older: &PodStatus, newer: &PodStatus) {
    let is_terminated = |status: &&ContainerStatus| {
        status
            .state
            .as_ref()
            .is_some_and(|it| it.terminated.is_some())
    };
    for (kind, older, newer) in [
        (
            "init_container",
            &older.init_container_statuses,
            &newer.init_container_statuses,
        ),
        (
            "container",
            &older.container_statuses,
            &newer.container_statuses,
        ),
        (
            "ephemeral_container",
            &older.ephemeral_container_statuses,
            &newer.ephemeral_container_statuses,
        ),
    ] {
        for status in newer.iter().flatten() {
            let Some(end) = status
                .state
                .as_ref()
                .and_then(|state| state.terminated.as_ref())
            else {
                continue;
            };
            if !older
                .iter()
                .flatten()
                .filter(is_terminated)
                .any(|known| known.name == status.name)
            {
                TERMINATED.inc(&[
                    kind,
                    &end.exit_code.to_string(),
                    end.reason.as_deref().unwrap_or_default(),
                ]);
            }
        }
    }
}

pub fn volumes_mounted(succeeded: bool, began: Instant) {
    STORAGE.time(
        &[
            "volume_mount",
            if succeeded { "success" } else { "fail-unknown" },
        ],
        began.elapsed(),
    );
}

pub fn of_cgroup<Output>(operation: &str, change: impl FnOnce() -> Output) -> Output {
    let began = Instant::now();
    let output = change();
    CGROUPS.time(&[operation], began.elapsed());
    output
}

/// The files are read at each scrape, since they are renewed while the agent runs.
pub fn watch_certificates(metrics: &Metrics, kubeconfig: &Path, serving: &Path) {
    let (kubeconfig, serving): (PathBuf, PathBuf) = (kubeconfig.into(), serving.into());
    metrics.on_scrape(move || {
        let client = Kubeconfig::read(&kubeconfig)
            .ok()
            .and_then(|read| read.certificate);
        for (gauge, pem) in [
            (&CLIENT_TTL, client),
            (&SERVER_TTL, std::fs::read(&serving).ok()),
        ] {
            match pem.as_deref().and_then(expiry) {
                Some(expiry) => gauge.set(&[], (expiry - Timestamp::now().as_second()) as f64),
                None => gauge.clear(),
            }
        }
    });
}

fn expiry(pem: &[u8]) -> Option<i64> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem).ok()?;
    Some(pem.parse_x509().ok()?.validity().not_after.timestamp())
}
