//! Finds the objects that are kept, and will not work as they did.

use std::collections::BTreeMap;
use std::path::Path;

use keelson_objects::meta;
use serde_json::Value;

use super::volumes::{self, OF_K3S};
use super::{Target, has_finished, nodes};
use crate::import::directories::Volume;
use crate::import::object::{Object, items, text};
use crate::import::report::{Report, some_of};

const CHARTS: &str = "Keelson has no Helm controller. These releases stay, and `helm upgrade` changes them from now on";
/// k3s installs these itself.
const PACKAGED_CHARTS: [&str; 3] = ["gateway-api-crd", "traefik", "traefik-crd"];
const POLICIES: &str = "These NetworkPolicies admit the old ingress controller, which stays. They will not admit the built-in gateway";
const PATHS: &str = "These use a directory that moves, or that k3s's uninstaller deletes";
const SCRATCH: &str = "These pods begin with empty emptyDir volumes";
const ENDED: &str = "These pods are running and do not restart, so they fail";
const DRIVERS: &str =
    "These CSI drivers must attach and mount their volumes anew, as after a reboot";
const WEBHOOKS: &str = "The node becomes Ready only once these webhooks on Nodes respond";
const RERUN: &str = "These Jobs are running, and start their pods anew";
const PINNED: &str = "These volumes are on the old machines, and do not follow";

pub fn find(
    objects: &[Object],
    volumes: &[(String, Volume)],
    target: &Target<'_>,
    report: &mut Report,
) {
    let is_at_risk = |path: &Path| {
        let moves = volumes
            .iter()
            .any(|(_, it)| path.starts_with(&it.old) || it.old.parent() == Some(path));
        moves || path.starts_with(OF_K3S)
    };
    let mut found: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for object in objects {
        let value = &object.value;
        if object.is("helmcharts.helm.cattle.io") && !PACKAGED_CHARTS.contains(&object.name()) {
            let what = "is no longer applied. Its release stays";
            report.lose("helm-charts", format!("{} {what}.", object.title()));
        }
        let is_running = object.is("pods") && !has_finished(value);
        let pod_volumes = if is_running {
            items(value, "/spec/volumes")
        } else {
            &[]
        };
        let own_path = volumes::path_of(value)
            .filter(|_| object.is("persistentvolumes") && volumes::adopted(value).is_none());
        let mut paths = pod_volumes
            .iter()
            .map(|volume| Path::new(text(volume, "/hostPath/path")))
            .chain(own_path);
        let problems = [
            (
                CHARTS,
                object.is("helmcharts.helm.cattle.io") && PACKAGED_CHARTS.contains(&object.name()),
            ),
            (
                POLICIES,
                object.is("networkpolicies.networking.k8s.io") && admits_ingress_controller(value),
            ),
            (PATHS, paths.any(is_at_risk)),
            (
                SCRATCH,
                pod_volumes
                    .iter()
                    .any(|volume| volume["emptyDir"].is_object()),
            ),
            (
                ENDED,
                is_running && !target.is_new_machine && nodes::interrupt(value).is_some(),
            ),
            (DRIVERS, object.is("csidrivers.storage.k8s.io")),
            (
                WEBHOOKS,
                object.resource.ends_with("webhookconfigurations") && guards_nodes(value),
            ),
            (
                RERUN,
                target.is_new_machine
                    && object.is("jobs.batch")
                    && value["status"]["active"].as_i64() > Some(0),
            ),
            (PINNED, target.is_new_machine && own_path.is_some()),
        ];
        for (problem, _) in problems.into_iter().filter(|(_, applies)| *applies) {
            found.entry(problem).or_default().push(meta::key(value));
        }
    }
    report.problems.extend(
        found
            .into_iter()
            .map(|(problem, names)| format!("{problem}: {}.", some_of(&names))),
    );
}

fn guards_nodes(configuration: &Value) -> bool {
    let closed = items(configuration, "/webhooks")
        .iter()
        .filter(|webhook| webhook["failurePolicy"] == "Fail");
    closed
        .flat_map(|webhook| items(webhook, "/rules"))
        .any(|rule| items(rule, "/resources").iter().any(|it| it == "nodes"))
}

fn admits_ingress_controller(policy: &Value) -> bool {
    let peers = items(policy, "/spec/ingress")
        .iter()
        .flat_map(|rule| items(rule, "/from"));
    peers
        .map(Value::to_string)
        .any(|peer| peer.contains("traefik") || peer.contains("ingress-nginx"))
}
