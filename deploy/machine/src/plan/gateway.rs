//! Whether this machine runs the gateway. It can be switched off.

use crate::cluster::{Cluster, Part};

/// The name of the gateway's binary, and of its kind of process.
pub const NAME: &str = "gateway";

pub fn runs_on(cluster: &Cluster, node: &str) -> bool {
    let flags = cluster
        .extra_flags
        .get(&format!("{NAME}-{node}"))
        .or_else(|| cluster.extra_flags.get(NAME));
    let enabled = flags
        .into_iter()
        .flatten()
        .rev()
        .find_map(|flag| flag.strip_prefix("--enabled="));
    enabled != Some("false") && cluster.networking.has(Part::Gateway)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Layout, Network};
    use crate::plan::{self, Facts};

    #[test]
    fn it_is_planned_where_it_is_not_switched_off() {
        let mut cluster = Cluster::new(1, Network::Namespaces, 2, 1, "/opt/keelson".into());
        let facts = Facts {
            host_address: [192, 0, 2, 1].into(),
            containerd: "containerd".into(),
        };
        let planned = |cluster: &Cluster| -> Vec<String> {
            let all = plan::processes(cluster, &Layout::new("/tmp/x"), &facts);
            all.into_iter()
                .filter(|process| process.is(NAME))
                .map(|process| process.name)
                .collect()
        };
        cluster
            .extra_flags
            .insert("gateway-node-2".into(), vec!["--enabled=false".into()]);
        assert_eq!(planned(&cluster), ["gateway-node-1"]);
        cluster.extra_flags.clear();
        assert_eq!(planned(&cluster).len(), 2);
        cluster.networking.disable([Part::Gateway]);
        assert!(planned(&cluster).is_empty());
    }
}
