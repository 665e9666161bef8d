//! Rules of single kinds in which the server once differed from upstream's. Each expected value is
//! kube-apiserver's.

use http::Method;
use serde_json::{Value, json};

use crate::harness::Cluster;
use crate::meaning::workload;

const CORE: &str = "/api/v1/namespaces/default";

#[tokio::test(flavor = "multi_thread")]
async fn pod_templates_are_validated_as_upstream_does() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    let volume = |mut source: Value| {
        source["name"] = "v".into();
        json!({"volumes": [source]})
    };
    let token = json!({"serviceAccountToken": {"path": "t"}});
    let table = [
        (json!({"runtimeClassName": ""}), "runtimeClassName"),
        (
            json!({"overhead": {"cpu": "1", "hugepages-2Mi": "3Mi"}}),
            "overhead.limits[hugepages-2Mi]",
        ),
        (
            json!({"topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "a"}]}),
            "topologySpreadConstraints[0].whenUnsatisfiable",
        ),
        (
            json!({"os": {"name": "linux"}, "securityContext": {"windowsOptions": {}}}),
            "securityContext.windowsOptions",
        ),
        (
            json!({"os": {"name": "windows"}, "securityContext": {"runAsUser": 0}}),
            "securityContext.runAsUser",
        ),
        (
            json!({"securityContext": {"windowsOptions": {"runAsUserName": "a\\b\\c"}}}),
            "securityContext.windowsOptions.runAsUserName",
        ),
        (
            json!({"securityContext": {"windowsOptions": {"hostProcess": true}}}),
            "hostNetwork",
        ),
        (
            volume(json!({"fc": {"targetWWNs": ["a"]}})),
            "volumes[0].fc.lun",
        ),
        (
            volume(json!({"iscsi": {"targetPortal": "a", "iqn": "iqn.b"}})),
            "volumes[0].iscsi.iqn",
        ),
        (
            volume(json!({"iscsi": {"targetPortal": "a", "iqn": "iqn.2001-04.com.example:disk"}})),
            "",
        ),
        (
            volume(json!({"gitRepo": {"repository": "a", "directory": ".."}})),
            "volumes[0].gitRepo.directory",
        ),
        (
            volume(json!({"image": {"reference": "a", "pullPolicy": "x"}})),
            "volumes[0].image.pullPolicy",
        ),
        (volume(json!({"image": {}})), "volumes[0].image.reference"),
        (
            volume(json!({"projected": {"sources": [token, token]}})),
            "",
        ),
    ];
    for (mut pod, field) in table {
        pod["containers"] = json!([{"name": "c", "image": "i"}]);
        let path = "/apis/apps/v1/namespaces/default/deployments?dryRun=All";
        let (code, response) = client.json(Method::POST, path, workload(pod)).await;
        match field {
            "" => assert_eq!(code, 201, "{response}"),
            _ => assert_eq!(
                response["details"]["causes"][0]["field"],
                format!("spec.template.spec.{field}"),
                "{response}"
            ),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_objects_are_defaulted_and_validated_as_upstream_does() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    client
        .json(
            Method::POST,
            &format!("{CORE}/serviceaccounts"),
            json!({"metadata": {"name": "default"}}),
        )
        .await;
    let pod = |image: &str| json!({"spec": {"containers": [{"name": "c", "image": image}]}});
    let annotated = |key: &str, value: &str| json!({"metadata": {"annotations": {key: value}}, "spec": pod("i")["spec"]});
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}, "dataSource": {"kind": "X", "name": "a"}});
    let (pods, cause, policy) = (
        format!("{CORE}/pods"),
        "/details/causes/0/reason",
        "/spec/containers/0/imagePullPolicy",
    );
    let table = [
        (
            pods.clone(),
            pod("Not Valid!"),
            policy,
            json!("IfNotPresent"),
        ),
        (
            pods.clone(),
            pod("localhost:5000/a_b/c--d"),
            policy,
            json!("Always"),
        ),
        (
            pods.clone(),
            annotated("seccomp.security.alpha.kubernetes.io/pod", "x"),
            cause,
            json!("FieldValueInvalid"),
        ),
        (
            pods,
            annotated("container.apparmor.security.beta.kubernetes.io/other", ""),
            cause,
            json!("FieldValueInvalid"),
        ),
        (
            format!("{CORE}/serviceaccounts"),
            json!({"imagePullSecrets": [{}]}),
            "/imagePullSecrets",
            json!([{}]),
        ),
        (
            format!("{CORE}/persistentvolumeclaims"),
            json!({"spec": claim}),
            "/spec/dataSource",
            Value::Null,
        ),
        (
            format!("{CORE}/services"),
            json!({"spec": {"ports": [{"port": 80}], "externalIPs": ["192.0.2.7"]}}),
            "/spec/externalTrafficPolicy",
            json!("Cluster"),
        ),
        (
            "/api/v1/nodes".to_owned(),
            json!({"spec": {"podCIDR": "10.1.0.0/24", "podCIDRs": ["x"]}}),
            "/spec/podCIDRs",
            json!(["10.1.0.0/24"]),
        ),
        (
            "/apis/storage.k8s.io/v1/csidrivers".to_owned(),
            json!({"spec": {}}),
            "/metadata/generation",
            Value::Null,
        ),
        (
            "/apis/storage.k8s.io/v1/storageclasses".to_owned(),
            json!({"provisioner": "a", "allowedTopologies": [{}]}),
            cause,
            json!("FieldValueDuplicate"),
        ),
    ];
    for (path, mut object, pointer, expected) in table {
        object["metadata"]["name"] = "a".into();
        let (code, response) = client
            .json(Method::POST, &format!("{path}?dryRun=All"), object)
            .await;
        assert_eq!(code, if pointer == cause { 422 } else { 201 }, "{response}");
        assert_eq!(
            response.pointer(pointer).unwrap_or(&Value::Null),
            &expected,
            "{response}"
        );
    }

    let (budgets, budget) = (
        "/apis/policy/v1/namespaces/default/poddisruptionbudgets",
        json!({"metadata": {"name": "a"}}),
    );
    client.create(budgets, budget.clone()).await;
    assert_eq!(
        client
            .json(Method::PUT, &format!("{budgets}/a"), budget)
            .await
            .0,
        422,
        "it needs a resourceVersion"
    );
}
