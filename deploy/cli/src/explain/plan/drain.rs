//! `keelson plan drain`. It is kubectl, and not the API, that refuses to evict some pods, so those
//! rules are here.

use clap::Args;
use keelson_objects::meta;
use keelson_remote::{Remote, with_query};
use keelson_terminal::Result;
use serde_json::{Value, json};

use super::report::{self, Report};

#[derive(Args, Default)]
pub struct Drain {
    node: String,
    /// As `keelson node drain`, which moves local volumes, and starts the replacement of a
    /// Deployment's pod before it evicts that
    #[arg(long, conflicts_with = "pod_selector")]
    surge: bool,
    /// Also evict pods that no controller would replace
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    force: Option<bool>,
    /// Also evict pods that have an emptyDir
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    delete_emptydir_data: Option<bool>,
    /// Go on although the pods of DaemonSets stay [default: true]
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    ignore_daemonsets: Option<bool>,
    /// Only the pods with these labels
    #[arg(long, value_name = "SELECTOR")]
    pod_selector: Option<String>,
}

/// Takes `node/NAME` as well as `NAME`.
pub fn node_name(argument: &str) -> &str {
    argument.rsplit('/').next().unwrap_or_default()
}

impl Drain {
    pub(super) async fn plan(self, remote: &Remote) -> Result<Report> {
        let node = node_name(&self.node);
        let request = json!({ "action": "drain", "node": node, "surge": self.surge, "podSelector": self.pod_selector });
        let mut report = report::request(remote, request).await?;
        let (fields, labels) = (
            format!("spec.nodeName={node}"),
            self.pod_selector.as_deref().unwrap_or_default(),
        );
        let path = with_query(
            "/api/v1/pods",
            &[("fieldSelector", &fields), ("labelSelector", labels)],
        );
        let pods: Value = remote.get(&path).await?;
        let mut is_refused = false;
        for mut pod in pods["items"].as_array().cloned().unwrap_or_default() {
            pod["kind"] = "Pod".into();
            for (flag, reason) in self.missing_flags(&pod) {
                report.reject(
                    &pod,
                    &format!("{reason}, so the drain is refused without {flag}"),
                );
                is_refused = true;
            }
            if self.delete_emptydir_data == Some(true) {
                report.accept_loss(&pod);
            }
            if self.force == Some(true) && meta::controller(&pod).is_none() {
                report.tolerate("NotReplaced", &pod);
            }
        }
        if is_refused {
            report.note("A refused drain evicts no pod. The rest of this plan is what follows with the missing flags.");
        }
        Ok(report)
    }

    /// Returns the flags without which this pod stops the whole drain, each with the reason. See
    /// kubectl's `drain/filters.go`.
    fn missing_flags(&self, pod: &Value) -> Vec<(&'static str, &'static str)> {
        let has_ended = matches!(
            pod["status"]["phase"].as_str(),
            Some("Succeeded" | "Failed")
        );
        let is_mirror = meta::annotation(pod, "kubernetes.io/config.mirror").is_some();
        let is_leaving = pod["metadata"]["deletionTimestamp"].is_string();
        if has_ended || is_mirror || (self.surge && is_leaving) {
            return Vec::new();
        }
        let controller = meta::controller(pod);
        if controller.is_some_and(|owner| owner["kind"] == "DaemonSet") {
            let is_refused = self.ignore_daemonsets == Some(false);
            return Vec::from_iter(
                is_refused.then_some(("--ignore-daemonsets", "it belongs to a DaemonSet")),
            );
        }
        let mut missing = Vec::new();
        let has_empty_dir = pod["spec"]["volumes"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|it| it["emptyDir"].is_object());
        if has_empty_dir && self.delete_emptydir_data != Some(true) {
            missing.push(("--delete-emptydir-data", "it has an emptyDir"));
        }
        if controller.is_none() && self.force != Some(true) {
            missing.push(("--force", "it has no controller"));
        }
        missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn missing(drain: Drain, owner: Option<&str>, phase: &str) -> String {
        let owners = Vec::from_iter(owner.map(|kind| json!({ "kind": kind, "controller": true })));
        let pod = json!({ "metadata": { "ownerReferences": owners }, "spec": { "volumes": [{ "emptyDir": {} }] },
                          "status": { "phase": phase } });
        Vec::from_iter(drain.missing_flags(&pod).into_iter().map(|(flag, _)| flag)).join(" ")
    }

    #[test]
    fn each_flag_lifts_its_own_rule() {
        let plain = Drain::default;
        assert_eq!(
            missing(plain(), None, "Running"),
            "--delete-emptydir-data --force"
        );
        assert_eq!(missing(plain(), None, "Succeeded"), "");
        assert_eq!(
            missing(plain(), Some("ReplicaSet"), "Pending"),
            "--delete-emptydir-data"
        );
        assert_eq!(
            missing(
                Drain {
                    force: Some(true),
                    ..plain()
                },
                None,
                "Running"
            ),
            "--delete-emptydir-data"
        );
        assert_eq!(
            missing(
                Drain {
                    delete_emptydir_data: Some(true),
                    ..plain()
                },
                None,
                "Running"
            ),
            "--force"
        );
        assert_eq!(
            missing(
                Drain {
                    surge: true,
                    ..plain()
                },
                None,
                "Running"
            ),
            "--delete-emptydir-data --force"
        );
        assert_eq!(missing(plain(), Some("DaemonSet"), "Running"), "");
        let strict = Drain {
            ignore_daemonsets: Some(false),
            ..plain()
        };
        assert_eq!(
            missing(strict, Some("DaemonSet"), "Running"),
            "--ignore-daemonsets"
        );
    }
}
