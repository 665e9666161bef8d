//! Which controllers there are. One more is its folder, and a line here.

use std::sync::Arc;

use futures::future::join_all;

use crate::cluster::{
    fencing, garbage, namespace, nodeipam, nodelifecycle, podgc, rootca, serviceaccount,
    storageversionmigration,
};
use crate::error::Error;
use crate::framework::entry::Start;
use crate::framework::{Context, Entry};
use crate::network::{
    customdns, endpoints, endpointslice, endpointslicemirroring, servicecidr, servicelb,
};
use crate::options::Options;
use crate::volumes::{
    attachdetach, ephemeralvolume, localvolume, persistentvolume, storageprotection,
    volumefailover, volumemove, volumeoperation, volumesharing, volumesnapshot,
};
use crate::workloads::{
    configrollout, cronjob, daemonset, deployment, devicetaints, disruption,
    horizontalpodautoscaler, job, replicaset, replicationcontroller, resourceclaim, statefulset,
    ttlafterfinished,
};

const ENTRIES: &[Entry] = &[
    deployment::ENTRY,
    replicaset::ENTRY,
    replicationcontroller::ENTRY,
    statefulset::ENTRY,
    daemonset::ENTRY,
    job::ENTRY,
    cronjob::ENTRY,
    ttlafterfinished::ENTRY,
    garbage::ENTRY,
    namespace::ENTRY,
    nodelifecycle::ENTRY,
    nodelifecycle::EVICTION,
    fencing::ENTRY,
    nodeipam::ENTRY,
    serviceaccount::ENTRY,
    rootca::ENTRY,
    podgc::ENTRY,
    storageversionmigration::ENTRY,
    configrollout::ENTRY,
    horizontalpodautoscaler::ENTRY,
    disruption::ENTRY,
    endpointslice::ENTRY,
    endpointslicemirroring::ENTRY,
    endpoints::ENTRY,
    servicecidr::ENTRY,
    servicelb::ENTRY,
    customdns::ENTRY,
    crate::network::gateway::ENTRY,
    persistentvolume::ENTRY,
    localvolume::ENTRY,
    volumemove::ENTRY,
    volumeoperation::ENTRY,
    volumefailover::ENTRY,
    volumesharing::ENTRY,
    volumesnapshot::ENTRY,
    attachdetach::ENTRY,
    ephemeralvolume::ENTRY,
    resourceclaim::ENTRY,
    devicetaints::ENTRY,
    storageprotection::CLAIMS,
    storageprotection::VOLUMES,
];

impl Options {
    /// The names in `--controllers` that no controller has.
    pub fn unknown_controllers(&self) -> Vec<&str> {
        self.named_controllers()
            .filter(|name| ENTRIES.iter().all(|entry| entry.name != *name))
            .collect()
    }
}

/// The enabled controllers, ready to be started.
pub struct Prepared(Vec<(&'static Entry, Start)>, Arc<Options>);

/// Reads and checks what the enabled controllers need, before anything is started.
pub fn prepare(options: &Options) -> Result<Prepared, Error> {
    if let Some(&name) = options.unknown_controllers().first() {
        let known: Vec<_> = ENTRIES.iter().map(|entry| entry.name).collect();
        return Err(Error::UnknownController {
            name: name.to_owned(),
            known: known.join(", "),
        });
    }
    let mut prepared = Vec::new();
    for entry in ENTRIES.iter().filter(|entry| options.enables(entry.name)) {
        prepared.extend((entry.prepare)(options)?.map(|start| (entry, start)));
    }
    Ok(Prepared(prepared, Arc::new(options.clone())))
}

/// Starts them all side by side, each under its supervisor; done when each runs.
pub async fn start(context: &Arc<Context>, Prepared(controllers, options): Prepared) {
    let supervise = |(entry, start)| {
        let (started, runs) = tokio::sync::oneshot::channel();
        keelson_process::supervision::vital::spawn(
            "controller-supervisor",
            crate::framework::restart::keep(
                context.clone(),
                entry,
                options.clone(),
                start,
                started,
            ),
        );
        runs
    };
    join_all(controllers.into_iter().map(supervise)).await;
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn prepared(argument: &str) -> Result<usize, String> {
        let options =
            Options::try_parse_from(["controllers", "--kubeconfig=/k", argument]).expect("options");
        prepare(&options)
            .map(|Prepared(controllers, _)| controllers.len())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn options_are_checked_before_anything_starts() {
        assert_eq!(
            prepared("--controllers=deployment-controller,replicaset-controller"),
            Ok(2)
        );
        let unknown =
            prepared("--controllers=*,-nothing").expect_err("there is no such controller");
        assert!(
            unknown.starts_with("--controllers names \"nothing\""),
            "{unknown}"
        );
        let missing =
            prepared("--root-ca-file=/does/not/exist").expect_err("there is no such file");
        assert!(
            missing.contains("cannot read root CA file /does/not/exist"),
            "{missing}"
        );
    }
}
