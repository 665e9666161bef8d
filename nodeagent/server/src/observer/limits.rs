//! The kernel's limits on threads and connections that the machine or a pod has reached.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use keelson_grpc::observation::Strain;
use keelson_grpc::observation::strain::Kind;
use nodeagent_pods::cgroups;
use nodeagent_pods::context::Context;
use nodeagent_resources::spec;

/// runc needs about so many threads to start a container, and gives them back when it fails.
const THREADS_OF_A_START: u64 = 16;

pub fn strains(context: &Context, pods: &[Arc<Pod>]) -> Vec<Strain> {
    let root = &context.node.cgroup_root;
    let of_pods = Vec::from_iter(
        pods.iter()
            .map(|pod| (spec::uid(pod), cgroups::parent(root, pod))),
    );
    let above = of_pods
        .iter()
        .flat_map(|(_, group)| Path::new(group).ancestors().skip(1));
    let above = BTreeSet::from_iter(
        above
            .chain(Path::new(root).ancestors())
            .filter_map(Path::to_str),
    );
    let groups = above
        .into_iter()
        .map(|group| ("", group))
        .chain(of_pods.iter().map(|(uid, group)| (*uid, &**group)));
    let mut strains = Vec::from_iter(groups.filter_map(|(pod_uid, group)| {
        let margin = if pod_uid.is_empty() {
            THREADS_OF_A_START
        } else {
            1
        };
        let directory = context.runtime.pids_directory(group)?;
        let strain = reached(Kind::Pids, &directory, ["pids.current", "pids.max"], margin)?;
        Some(Strain {
            pod_uid: pod_uid.to_owned(),
            name: group.to_owned(),
            ..strain
        })
    }));
    let netfilter = Path::new("/proc/sys/net/netfilter");
    strains.extend(reached(
        Kind::Conntrack,
        netfilter,
        ["nf_conntrack_count", "nf_conntrack_max"],
        1,
    ));
    strains
}

/// A count hovers just below the limit that it keeps hitting: within `margin`, or within 2 %.
fn reached(kind: Kind, directory: &Path, [count, limit]: [&str; 2], margin: u64) -> Option<Strain> {
    let read = |file| {
        std::fs::read_to_string(directory.join(file))
            .ok()?
            .trim()
            .parse::<u64>()
            .ok()
    };
    let (total, amount) = (read(limit).filter(|total| *total > 0)?, read(count)?);
    (amount + margin.max(total / 50) >= total).then(|| Strain {
        kind: kind.into(),
        amount,
        total,
        ..Strain::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_reached_within_its_margin() -> std::io::Result<()> {
        let directory = tempfile::tempdir()?;
        for (count, limit, expected) in [
            (90, "100", true),
            (80, "100", false),
            (9900, "10000", true),
            (9, "max", false),
        ] {
            std::fs::write(directory.path().join("count"), format!("{count}\n"))?;
            std::fs::write(directory.path().join("limit"), format!("{limit}\n"))?;
            assert_eq!(
                reached(Kind::Pids, directory.path(), ["count", "limit"], 16).is_some(),
                expected,
                "{count}"
            );
        }
        Ok(())
    }
}
