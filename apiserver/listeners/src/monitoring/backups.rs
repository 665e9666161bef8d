//! The metrics of the servers' automatic backups, and of each claim's backup state.

use std::collections::BTreeMap;

use apiserver_cluster::backups;
use apiserver_cluster::backups::Backups;
use apiserver_pipeline::Pipeline;
use jiff::Timestamp;
use keelson_process::metrics::Gauges;
use keelson_volumes::backups::{Report, Severity};

static LAST_BACKUP: Gauges = Gauges::new(
    "keelson_apiserver_backup_last_success_timestamp_seconds",
    "When a server took its last good automatic backup",
    &["node", "kind"],
);
static FAILING_BACKUPS: Gauges = Gauges::new(
    "keelson_apiserver_backup_failing",
    "Whether a server's automatic backups fail or are overdue",
    &["node", "kind"],
);
static CLAIM_STATE: Gauges = Gauges::new(
    "keelson_apiserver_claim_backup_state",
    "The state of a claim's backups, as labels of the value 1",
    &["namespace", "persistentvolumeclaim", "state", "severity"],
);
static CLAIM_BACKUP: Gauges = Gauges::new(
    "keelson_apiserver_claim_backup_timestamp_seconds",
    "When a claim's last backup was taken, or 0 if it has none that is whole",
    &["namespace", "persistentvolumeclaim"],
);

pub fn measure(pipeline: &Pipeline) {
    measure_servers(pipeline);
    measure_claims(pipeline);
}

/// One server may take the backups of several schedules. Its series then show the worst of them.
fn measure_servers(pipeline: &Pipeline) {
    LAST_BACKUP.clear();
    FAILING_BACKUPS.clear();
    let Some(leases) = pipeline
        .registry
        .served_resource(backups::LEASES.0, backups::LEASES.1)
    else {
        return;
    };
    let (leases, mut worst) = (pipeline.cache.snapshot(&leases), BTreeMap::new());
    for Backups {
        node,
        kind,
        last_good,
        problem,
    } in leases
        .in_namespace(backups::NAMESPACE)
        .filter_map(|it| Backups::of(it))
    {
        let (oldest, is_failing) = worst.entry((node, kind)).or_insert((last_good, false));
        *oldest = last_good.min(*oldest);
        *is_failing |= problem.is_some();
    }
    for ((node, kind), (oldest, is_failing)) in worst {
        LAST_BACKUP.set(&[&node, &kind], seconds(oldest));
        FAILING_BACKUPS.set(&[&node, &kind], u8::from(is_failing).into());
    }
}

fn measure_claims(pipeline: &Pipeline) {
    CLAIM_STATE.clear();
    CLAIM_BACKUP.clear();
    let snapshot = |resource| {
        pipeline
            .registry
            .served_resource("", resource)
            .map(|it| pipeline.cache.snapshot(&it))
    };
    let [Some(claims), Some(volumes), Some(namespaces)] =
        ["persistentvolumeclaims", "persistentvolumes", "namespaces"].map(snapshot)
    else {
        return;
    };
    for entry in claims.in_namespace("") {
        let Ok(claim) = entry.value() else { continue };
        let volume = claim["spec"]["volumeName"]
            .as_str()
            .and_then(|name| volumes.get(name)?.value().ok());
        let namespace = namespaces
            .get(entry.namespace())
            .and_then(|namespace| namespace.value().ok());
        let report = Report::of(
            &claim,
            volume.as_ref(),
            namespace.as_ref(),
            Timestamp::now(),
        );
        let severity = match report.severity {
            Severity::None => "none",
            Severity::Good => "good",
            Severity::Warning => "warning",
            Severity::Error => "error",
        };
        CLAIM_STATE.set(
            &[
                entry.namespace(),
                entry.name(),
                &report.state.to_string(),
                severity,
            ],
            1.0,
        );
        if report.severity != Severity::None {
            CLAIM_BACKUP.set(
                &[entry.namespace(), entry.name()],
                seconds(report.last_whole_backup()),
            );
        }
    }
}

fn seconds(time: Option<Timestamp>) -> f64 {
    time.map_or(0, |time| time.as_second()) as f64
}
