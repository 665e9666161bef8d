//! How long changes take to reach the kernel, under kube-proxy's names.

use std::sync::LazyLock;
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::jiff::Timestamp;
use keelson_client::annotation;
use keelson_nftables::IpVersion;
use keelson_process::metrics::{Buckets, Gauges, Histograms};

/// When the pod or the Service changed that made a slice change.
const TRIGGERED: &str = "endpoints.kubernetes.io/last-change-trigger-time";
/// Changes that are remembered while the kernel cannot be written.
const MAX_WAITING: usize = 10_000;
const FAMILY: &[&str] = &["ip_family"];

static SYNC: Histograms = Histograms::new(
    "kubeproxy_sync_proxy_rules_duration_seconds",
    "How long a write of the Services' tables took",
    FAMILY,
    Buckets::Exponential(0.001, 2.0, 15),
);
static LAST_SYNC: Gauges = Gauges::new(
    "kubeproxy_sync_proxy_rules_last_timestamp_seconds",
    "When the tables were last written",
    FAMILY,
);
static PROGRAMMING: LazyLock<Histograms> = LazyLock::new(|| {
    let seconds = (1..60)
        .chain((60..120).step_by(5))
        .chain((120..=300).step_by(30))
        .map(f64::from);
    Histograms::new(
        "kubeproxy_network_programming_duration_seconds",
        "From the change of a pod or a Service to its effect on this node",
        FAMILY,
        Buckets::Listed(
            [0.25, 0.5]
                .into_iter()
                .chain(seconds)
                .collect::<Vec<_>>()
                .leak(),
        ),
    )
});

pub struct Latencies {
    families: Vec<&'static str>,
    /// What changed earlier says nothing about this process.
    started: Timestamp,
    waiting: Vec<(&'static str, Timestamp)>,
}

impl Latencies {
    pub fn new(pods: &[IpNet]) -> Latencies {
        let families: Vec<&str> = pods
            .iter()
            .map(|range| IpVersion::of(range.addr()).name())
            .collect();
        for family in &families {
            PROGRAMMING.with(&[family]);
        }
        Latencies {
            families,
            started: Timestamp::now(),
            waiting: Vec::new(),
        }
    }

    pub fn changed(&mut self, old: Option<&EndpointSlice>, new: &EndpointSlice) {
        let triggered = |slice: &EndpointSlice| {
            annotation(&slice.metadata, TRIGGERED)?
                .parse::<Timestamp>()
                .ok()
        };
        let time = triggered(new)
            .filter(|time| *time >= self.started && Some(*time) != old.and_then(triggered));
        let family = self
            .families
            .iter()
            .copied()
            .find(|family| *family == new.address_type);
        self.waiting.extend(
            family
                .zip(time)
                .filter(|_| self.waiting.len() < MAX_WAITING),
        );
    }

    pub fn written(&self, taken: Duration) {
        for family in &self.families {
            SYNC.time(&[family], taken);
            LAST_SYNC.set(&[family], Timestamp::now().as_duration().as_secs_f64());
        }
    }

    /// The kernel has all changes so far.
    pub fn caught_up(&mut self) {
        for (family, time) in self.waiting.drain(..) {
            PROGRAMMING.observe(
                &[family],
                Timestamp::now().duration_since(time).as_secs_f64(),
            );
        }
    }
}
