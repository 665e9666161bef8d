//! The checks that can turn bad on a running machine, and that send nothing. `keelson why` gets
//! them through `keelson status`.

use std::path::Path;

use keelson_formats::family::Family;
use keelson_machine::cluster::Cluster;
use keelson_machine::host;
use keelson_questions::findings::Finding;

use super::{cgroups, clock, ipv6, ranges, runc};
use crate::check::{Outcome, Status};

pub fn of_machine(cluster: &Cluster) -> Vec<Finding> {
    let mut all = vec![clock(jiff::Timestamp::now())];
    if !cluster.is_witness && !cluster.is_trial {
        all.push(cgroups(Path::new("/sys/fs/cgroup")));
        all.extend(host::find("runc").map(|binary| runc(&binary)));
        all.extend(cluster.ranges.has(Family::V6).then(|| ipv6(cluster)));
    }
    all.retain(|outcome| outcome.status == Status::Fail);
    // A route that overlaps the ranges is only a warning, but takes the traffic of pods.
    all.extend(
        Some(ranges(Some(cluster)))
            .filter(|outcome| outcome.status == Status::Warn && !cluster.is_trial),
    );
    let typed = |it: Outcome| Finding::Machine {
        message: it.reason,
        next: it.remediation.unwrap_or_default(),
    };
    all.into_iter().map(typed).collect()
}
