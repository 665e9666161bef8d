use keelson_objects::value::merge_patch;

use super::*;

/// `key` is `NAMESPACE/NAME` or a name, and also the object's UID.
fn object(resource: &str, key: &str, rest: Value) -> Object {
    let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
    let (namespace, name) = key.split_once('/').unwrap_or(("", key));
    let metadata = json!({ "namespace": namespace, "name": name, "uid": key });
    let mut value =
        json!({ "apiVersion": meta::join_api_version(group, "v1"), "metadata": metadata });
    merge_patch(&mut value, &rest);
    Object {
        resource: resource.to_owned(),
        value,
    }
}

fn owned_by(uid: &str) -> Value {
    json!({ "metadata": { "ownerReferences": [{ "uid": uid, "controller": true }] } })
}

fn volume(name: &str, path: &str, hostnames: &[&str]) -> Object {
    let requirement =
        json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": hostnames });
    let affinity =
        json!({ "required": { "nodeSelectorTerms": [{ "matchExpressions": [requirement] }] } });
    let annotations = json!({ "pv.kubernetes.io/provisioned-by": "rancher.io/local-path" });
    let spec = json!({ "hostPath": { "path": path }, "nodeAffinity": affinity });
    object(
        "persistentvolumes",
        name,
        json!({ "metadata": { "annotations": annotations }, "spec": spec }),
    )
}

/// Plans for the node `a` of a cluster that also has `b`, whose host name is `host-b`.
fn planned(is_new_machine: bool, mut objects: Vec<Object>) -> (Plan, Report) {
    objects.push(object("nodes", "a", json!({})));
    objects.push(object(
        "nodes",
        "b",
        json!({ "metadata": { "labels": { "kubernetes.io/hostname": "host-b" } } }),
    ));
    let mut report = Report::default();
    (
        make(
            objects,
            &Target {
                layout: &Layout::new("/"),
                node: "a",
                is_new_machine,
                has_own_dns: false,
            },
            &mut report,
        ),
        report,
    )
}

fn keys(plan: &Plan) -> Vec<String> {
    plan.objects
        .iter()
        .map(|object| meta::key(&object.value))
        .collect()
}

#[test]
fn a_replaced_part_goes_with_all_that_it_owns_and_what_is_the_users_stays() {
    let of_addon = |name| {
        let (owner, kind) = (
            "objectset.rio.cattle.io/owner-name",
            "objectset.rio.cattle.io/owner-gvk",
        );
        json!({ "metadata": { "annotations": { owner: name, kind: "k3s.cattle.io/v1, Kind=Addon" } } })
    };
    let (plan, _) = planned(
        false,
        vec![
            object("pods", "kube-system/pod", owned_by("kube-system/set")),
            object(
                "replicasets.apps",
                "kube-system/set",
                owned_by("kube-system/metrics"),
            ),
            object(
                "deployments.apps",
                "kube-system/metrics",
                of_addon("metrics-server-deployment"),
            ),
            object("services", "kube-system/kube-dns", of_addon("coredns")),
            object("deployments.apps", "shop/coredns", of_addon("shop")),
            object(
                "leases.coordination.k8s.io",
                "kube-system/kube-scheduler",
                json!({}),
            ),
            object("secrets.example.com", "kube-system/k3s-serving", json!({})),
        ],
    );
    assert_eq!(
        keys(&plan),
        [
            "kube-system/kube-dns",
            "shop/coredns",
            "kube-system/k3s-serving",
            "a",
            "b"
        ]
    );
}

#[test]
fn nothing_waits_for_a_controller_of_k3s() {
    let held = |finalizers: &[&str], since: Option<&str>| {
        let managers =
            json!([{ "manager": "helm" }, { "manager": "k3s", "subresource": "status" }]);
        let metadata = json!({ "finalizers": finalizers, "deletionTimestamp": since, "managedFields": managers });
        json!({ "metadata": metadata, "status": { "loadBalancer": { "ingress": [{ "ip": "192.0.2.1" }] } } })
    };
    let labels = json!({ "svccontroller.k3s.cattle.io/svcname": "served", "svccontroller.k3s.cattle.io/svcnamespace": "n" });
    let (plan, _) = planned(
        false,
        vec![
            object("services", "n/served", held(&ORPHANED_FINALIZERS, None)),
            object(
                "services",
                "n/leaving",
                held(&ORPHANED_FINALIZERS, Some("then")),
            ),
            object(
                "services",
                "n/other",
                held(&["example.com/own"], Some("then")),
            ),
            object(
                "daemonsets.apps",
                "kube-system/svclb",
                json!({ "metadata": { "labels": labels } }),
            ),
        ],
    );
    assert_eq!(keys(&plan), ["n/served", "n/other", "a", "b"]);
    let (served, other) = (&plan.objects[0].value, &plan.objects[1].value);
    assert_eq!(meta::finalizers(served).count(), 0);
    assert_eq!(
        (&served["status"], &served["metadata"]["managedFields"]),
        (&json!({}), &json!([{ "manager": "helm" }]))
    );
    assert_eq!(
        text(other, "/status/loadBalancer/ingress/0/ip"),
        "192.0.2.1"
    );
}

#[test]
fn only_a_directory_that_one_volume_has_on_one_node_is_adopted() {
    let objects = vec![
        volume("here", "/data/same", &["a"]),
        volume("there", "/data/same", &["host-b"]),
        volume("shared", "/data/shared", &["a", "host-b"]),
        volume("outer", "/data/outer", &["a"]),
        volume("inner", "/data/outer/inner", &["a"]),
        volume("top", "/srv", &["a"]),
        object(
            "pods",
            "n/backup",
            json!({ "spec": { "volumes": [{ "hostPath": { "path": "/data" } }] } }),
        ),
    ];
    for (is_new_machine, node_of_second) in [(false, "b"), (true, "a")] {
        let (plan, report) = planned(is_new_machine, objects.clone());
        let adopted = Vec::from_iter(
            plan.volumes
                .iter()
                .map(|(node, it)| format!("{node} {}", it.new.display())),
        );
        let second = format!("b /var/lib/keelson/nodes/{node_of_second}/agent/volumes/there");
        assert_eq!(
            adopted,
            ["a /var/lib/keelson/nodes/a/agent/volumes/here", &second]
        );
        assert_eq!(
            volumes::adopted(&plan.objects[1].value).as_ref(),
            Some(&plan.volumes[1].1)
        );
        assert_eq!(
            report
                .problems
                .iter()
                .filter(|problem| problem.contains("is not backed up"))
                .count(),
            4
        );
        assert!(report.problems.iter().any(
            |problem| problem.contains("directory that moves") && problem.contains("n/backup")
        ));
    }
}

#[test]
fn another_node_is_held_until_it_follows_and_keeps_a_cordon_of_its_own() {
    let (plan, _) = planned(
        false,
        vec![object(
            "nodes",
            "c",
            json!({ "spec": { "unschedulable": true } }),
        )],
    );
    let states = plan.objects.into_iter().map(
        |Object {
             value: mut node, ..
         }| {
            let was_held = nodes::is_waiting(&node) && node["spec"]["unschedulable"] == true;
            nodes::release(&node).inspect(|patch| merge_patch(&mut node, patch));
            (
                was_held,
                nodes::is_waiting(&node),
                node["spec"]["unschedulable"] == true,
            )
        },
    );
    assert_eq!(
        Vec::from_iter(states),
        [
            (true, false, true),
            (false, false, false),
            (true, false, false)
        ]
    );
}

#[test]
fn a_pod_that_must_not_restart_fails_once_its_node_is_taken_over() {
    let pod = |name, node, policy, state: &str| {
        let status =
            json!({ "phase": "Running", "containerStatuses": [{ "state": { state: {} } }] });
        object(
            "pods",
            name,
            json!({ "spec": { "nodeName": node, "restartPolicy": policy }, "status": status }),
        )
    };
    let pods = vec![
        pod("n/once", "a", "Never", "running"),
        pod("n/again", "a", "OnFailure", "running"),
        pod("n/unstarted", "a", "Never", "waiting"),
        pod("n/elsewhere", "b", "Never", "running"),
    ];
    let (plan, _) = planned(false, pods);
    let failed = object::all(&plan.objects, "pods").filter(|pod| has_finished(pod));
    assert_eq!(Vec::from_iter(failed.map(meta::name)), ["once"]);
}

#[test]
fn a_new_machine_gets_nothing_that_is_tied_to_an_old_one() {
    let pod = |phase| json!({ "spec": { "nodeName": "b" }, "status": { "phase": phase } });
    let token =
        json!({ "type": "kubernetes.io/service-account-token", "data": { "token": "b2xk" } });
    let (plan, _) = planned(
        true,
        vec![
            object("pods", "n/lone", pod("Running")),
            object("pods", "n/done", pod("Succeeded")),
            object("pods", "n/managed", owned_by("n/set")),
            object("secrets", "n/token", token),
            object("csinodes.storage.k8s.io", "a", json!({})),
        ],
    );
    assert_eq!(keys(&plan), ["n/lone", "n/token", "a"]);
    let [pod, secret, node] = [0, 1, 2].map(|index| &plan.objects[index].value);
    assert_eq!(
        (&pod["spec"], &secret["data"], &node["spec"]),
        (&json!({}), &json!({}), &json!({}))
    );
}

#[test]
fn what_k3s_did_by_itself_is_kept_or_ends() {
    let node = |name, backend, taint| {
        let metadata = json!({ "annotations": { nodes::FLANNEL_BACKEND: backend } });
        let taints = json!([{ "key": taint, "effect": "NoSchedule" }]);
        object(
            "nodes",
            name,
            json!({ "metadata": metadata, "spec": { "taints": taints } }),
        )
    };
    let balancer =
        json!({ "metadata": { "labels": { "svccontroller.k3s.cattle.io/svcname": "s" } } });
    let corefile = ".:53 {\n  hosts /etc/coredns/NodeHosts {\n  }\n  forward . 10.0.0.53\n}";
    let coredns = json!({ "data": { "Corefile": corefile, "NodeHosts": "10.0.0.1 a" } });
    let upgrade = |image| json!({ "spec": { "upgrade": { "image": image } } });
    let (plan, report) = planned(
        false,
        vec![
            node("c", "vxlan", "dedicated"),
            node("d", "host-gw", "CriticalAddonsOnly"),
            volume("own", "/data/own", &["a"]),
            object("pods", "kube-system/svclb", balancer),
            object("configmaps", "kube-system/coredns", coredns),
            object(
                "plans.upgrade.cattle.io",
                "n/k3s",
                upgrade("rancher/k3s-upgrade"),
            ),
            object("plans.upgrade.cattle.io", "n/apt", upgrade("debian")),
        ],
    );
    let find = |resource, key| object::find(&plan.objects, resource, key);
    let labels = |name| {
        let keys = [
            "keelson.dev/tunnel",
            "node.kubernetes.io/exclude-from-external-load-balancers",
        ];
        keys.map(|key| meta::label(find("nodes", name).expect("a node"), key))
    };
    assert_eq!(
        [labels("c"), labels("d")],
        [[Some("always"), Some("true")], [None; 2]]
    );
    assert_eq!(
        meta::annotation(&plan.objects[2].value, "keelson.dev/fs-group"),
        Some("false")
    );
    let plans = object::all(&plan.objects, "plans.upgrade.cattle.io").map(meta::name);
    assert_eq!(Vec::from_iter(plans), ["apt"]);
    let custom = find("configmaps", "kube-system/coredns-custom").expect("a ConfigMap");
    assert!(custom["data"].to_string().contains("10.0.0.1 a"));
    let lost = String::from_iter(report.losses["dns"].clone());
    assert!(lost.contains(": `forward . 10.0.0.53`."), "{lost}");
}
