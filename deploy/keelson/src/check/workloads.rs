//! Sections 5.2 to 5.6: the users' pods and namespaces.

use keelson_machine::cluster::Layout;
use keelson_machine::processes::Record;
use serde_json::Value;

use super::api_server::{encryption_provider, optional_plugin};
use super::node::has_seccomp_default;
use super::objects::{Objects, full_name, items, name, namespace};
use super::process::{FlagChecks, Processes};
use super::report::{Report, fail, pass, unless_found, warn};
use super::{Outcome, Status};

const BASELINE: &str = "change the pods, then kubectl label namespace NAMESPACE pod-security.kubernetes.io/enforce=baseline";
const RESTRICTED: &str = "change the pods, then kubectl label namespace NAMESPACE pod-security.kubernetes.io/enforce=restricted";

/// Number, title, and whether a pod's spec violates it.
type PodControl = (&'static str, &'static str, fn(&Value) -> bool);

/// What gives a pod its node. The baseline Pod Security Standard forbids it.
const NODE_ACCESS: [PodControl; 7] = [
    ("5.2.2", "No container is privileged", |spec| {
        contexts(spec).any(|it| it["privileged"] == true)
    }),
    ("5.2.3", "No pod shares the node's processes", |spec| {
        spec["hostPID"] == true
    }),
    ("5.2.4", "No pod shares the node's IPC namespace", |spec| {
        spec["hostIPC"] == true
    }),
    ("5.2.5", "No pod shares the node's network", |spec| {
        spec["hostNetwork"] == true
    }),
    ("5.2.10", "No container is a Windows HostProcess", |spec| {
        contexts(spec)
            .chain([&spec["securityContext"]])
            .any(|it| it["windowsOptions"]["hostProcess"] == true)
    }),
    ("5.2.11", "No pod has a hostPath volume", |spec| {
        items(&spec["volumes"])
            .iter()
            .any(|it| it["hostPath"].is_object())
    }),
    ("5.2.12", "No container has a hostPort", |spec| {
        containers(spec)
            .flat_map(|it| items(&it["ports"]))
            .any(|port| port["hostPort"].as_u64().is_some_and(|port| port > 0))
    }),
];

/// What most pods have unless their authors say otherwise.
const HARDENING: [PodControl; 5] = [
    ("5.2.6", "No container can gain privileges", |spec| {
        contexts(spec).any(|it| it["allowPrivilegeEscalation"] != false)
    }),
    ("5.2.7", "No container may run as root", |spec| {
        contexts(spec).any(|it| match effective(spec, it, "runAsUser").as_u64() {
            Some(user) => user == 0,
            None => *effective(spec, it, "runAsNonRoot") != true,
        })
    }),
    ("5.2.8", "No container has the capability NET_RAW", |spec| {
        let names = |list: &Value| items(list).iter().any(|it| it == "NET_RAW" || it == "ALL");
        contexts(spec)
            .any(|it| !names(&it["capabilities"]["drop"]) || names(&it["capabilities"]["add"]))
    }),
    ("5.2.9", "No container adds capabilities", |spec| {
        contexts(spec).any(|it| !items(&it["capabilities"]["add"]).is_empty())
    }),
    ("5.6.3", "Every container has a security context", |spec| {
        let is_empty = |context: &Value| context.as_object().is_none_or(serde_json::Map::is_empty);
        is_empty(&spec["securityContext"]) && contexts(spec).any(is_empty)
    }),
];

pub fn evaluate(report: &mut Report, layout: &Layout, processes: &Processes, objects: &Objects) {
    let server = processes.one("apiserver");
    pods(
        report,
        objects,
        processes.of("nodeagent").all(has_seccomp_default),
    );

    let namespaces = |lacks: &dyn Fn(&Value) -> bool| -> Vec<String> {
        objects
            .namespaces_in_use()
            .filter(|it| lacks(it))
            .map(full_name)
            .collect()
    };
    let admission = server
        .document("admission-control-config-file")
        .unwrap_or_default();
    let plugin = items(&admission["plugins"])
        .iter()
        .find(|plugin| plugin["name"] == "PodSecurity");
    let default = plugin.map_or(&Value::Null, |plugin| {
        &plugin["configuration"]["defaults"]["enforce"]
    });
    let unguarded = namespaces(&|it| {
        let level = it["metadata"]["labels"]
            .get("pod-security.kubernetes.io/enforce")
            .unwrap_or(default);
        level != "baseline" && level != "restricted"
    });
    let outcome = match server
        .list("disable-admission-plugins")
        .iter()
        .any(|plugin| plugin == "PodSecurity")
    {
        true => fail(
            "PodSecurity is in --disable-admission-plugins",
            "remove it from there and run keelson up",
        ),
        false => unless_found(&unguarded, Status::Warn, BASELINE),
    };
    report.add(
        "5.2.1",
        "Every namespace in use enforces a Pod Security Standard",
        outcome,
    );

    let outcome = match processes
        .of("nodeproxy")
        .all(|proxy| Record::of_running(layout, &proxy.name).is_some())
    {
        true => pass("the node proxy, which enforces them, is running"),
        false => fail("the node proxy is not running", "keelson up"),
    };
    report.add("5.3.1", "NetworkPolicies are enforced", outcome);
    let open = namespaces(&|it| {
        !objects
            .network_policies
            .iter()
            .any(|policy| namespace(policy) == name(it))
    });
    let remediation = "kubectl apply a NetworkPolicy in each, such as one with podSelector: {} that denies all ingress";
    report.add(
        "5.3.2",
        "Every namespace in use has a NetworkPolicy",
        unless_found(&open, Status::Warn, remediation),
    );
    let outcome = match encryption_provider(server).as_deref() {
        Some("kms") => pass("a KMS plugin holds the key"),
        _ => warn(
            "a new cluster knows no KMS, so Secrets and their key are on the servers",
            server.set("encryption-provider-config", "FILE"),
        ),
    };
    report.add(
        "5.4.2",
        "Secrets or their key are kept outside the cluster",
        outcome,
    );
    let outcome = optional_plugin(
        server,
        "ImagePolicyWebhook",
        "it needs your webhook in --admission-control-config-file",
    );
    report.add(
        "5.5.1",
        "The admission plugin ImagePolicyWebhook checks where images come from",
        outcome,
    );
    let outcome = match objects
        .namespaces_in_use()
        .filter(|it| name(it) != "default")
        .count()
    {
        0 if !objects.pods.is_empty() => warn(
            "all pods are in the namespace default",
            "kubectl create namespace NAME, for each team",
        ),
        count => pass(format!("{count} namespace(s) are in use")),
    };
    report.add("5.6.1", "Namespaces separate the workloads", outcome);
}

fn pods(report: &mut Report, objects: &Objects, has_seccomp_default: bool) {
    let found = |violates: &dyn Fn(&Value) -> bool, status, remediation| -> Outcome {
        let pods: Vec<String> = objects
            .pods
            .iter()
            .filter(|pod| violates(pod))
            .map(full_name)
            .collect();
        unless_found(&pods, status, remediation)
    };
    for (controls, status, remediation) in [
        (&NODE_ACCESS[..], Status::Fail, BASELINE),
        (&HARDENING, Status::Warn, RESTRICTED),
    ] {
        for (id, title, violates) in controls {
            report.add(
                id,
                title,
                found(&|pod| violates(&pod["spec"]), status, remediation),
            );
        }
    }
    let has_secret_in_environment = |pod: &Value| {
        containers(&pod["spec"]).any(|it| {
            items(&it["env"])
                .iter()
                .any(|variable| variable["valueFrom"]["secretKeyRef"].is_object())
                || items(&it["envFrom"])
                    .iter()
                    .any(|source| source["secretRef"].is_object())
        })
    };
    let outcome = found(
        &has_secret_in_environment,
        Status::Warn,
        "mount the Secret as a volume",
    );
    report.add(
        "5.4.1",
        "No container has a Secret in its environment",
        outcome,
    );
    let is_unconfined = |pod: &Value| {
        contexts(&pod["spec"]).any(
            |it| match effective(&pod["spec"], it, "seccompProfile")["type"].as_str() {
                Some(profile) => profile == "Unconfined",
                None => !has_seccomp_default,
            },
        )
    };
    let outcome = found(
        &is_unconfined,
        Status::Warn,
        "set securityContext.seccompProfile.type: RuntimeDefault, or see 4.2.14",
    );
    report.add("5.6.2", "Every container has a seccomp profile", outcome);
    let outcome = found(
        &|pod| namespace(pod) == "default",
        Status::Warn,
        "kubectl create namespace NAME, and move them there",
    );
    report.add("5.6.4", "No pod is in the namespace default", outcome);
}

fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    ["containers", "initContainers", "ephemeralContainers"]
        .into_iter()
        .flat_map(|field| items(&spec[field]))
}

fn contexts(spec: &Value) -> impl Iterator<Item = &Value> {
    containers(spec).map(|container| &container["securityContext"])
}

/// A container's own setting, or else its pod's.
fn effective<'a>(spec: &'a Value, context: &'a Value, field: &str) -> &'a Value {
    context
        .get(field)
        .unwrap_or(&spec["securityContext"][field])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn unmet(spec: &Value) -> Vec<(&'static str, Status)> {
        let pod = json!({ "metadata": { "name": "p", "namespace": "team" }, "spec": spec });
        let mut report = Report::default();
        pods(
            &mut report,
            &Objects {
                pods: vec![pod],
                ..Objects::default()
            },
            false,
        );
        report.unmet()
    }

    #[test]
    fn a_restricted_pod_passes_and_each_kind_of_container_is_checked() {
        let context =
            json!({ "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } });
        let mut spec = json!({
            "securityContext": { "runAsNonRoot": true, "seccompProfile": { "type": "RuntimeDefault" } },
            "containers": [{ "securityContext": context }],
            "initContainers": [{ "securityContext": context }],
        });
        assert_eq!(unmet(&spec), []);
        spec["initContainers"][0]["securityContext"]["runAsUser"] = 0.into();
        spec["containers"][0]["securityContext"]["privileged"] = true.into();
        assert_eq!(
            unmet(&spec),
            [("5.2.2", Status::Fail), ("5.2.7", Status::Warn)]
        );
    }
}
