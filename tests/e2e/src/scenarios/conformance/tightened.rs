//! Older specs that demand more than they did in 1.28. Most only compare resourceVersions now, as
//! each life cycle here does.

use keelson_harness::Result;
use serde_json::json;

use super::collection::{MERGE, assert_has, merged};
use super::stage::{Spec, Stage};

pub const SPECS: &[Spec] = &[
    (
        "should mount an API token into pods",
        a_token_names_pod_and_node,
    ),
    (
        "should complete a service status lifecycle",
        a_foreign_balancer_keeps_its_status,
    ),
];

fn a_token_names_pod_and_node(stage: &Stage) -> Result<()> {
    let pod = stage.start("bearer", stage.pod("sleep 3600")?)?;
    let node = stage.all("Node").get(
        pod["spec"]["nodeName"]
            .as_str()
            .ok_or("a pod that runs has a node")?,
    )?;
    let token = stage.shell(
        "bearer",
        "main",
        "cat /var/run/secrets/kubernetes.io/serviceaccount/token",
    )?;
    let review = json!({ "spec": { "token": token } });
    let review = stage.kubectl.api.call(
        "POST",
        "/apis/authentication.k8s.io/v1/tokenreviews",
        Some(&review),
    )?;
    let extra = |name: &str| {
        &review["status"]["user"]["extra"][format!("authentication.kubernetes.io/{name}")]
    };
    assert!(
        extra("credential-id")[0]
            .as_str()
            .is_some_and(|id| id.starts_with("JTI=")),
        "{review}"
    );
    for (kind, object) in [("pod", pod), ("node", node)] {
        for field in ["name", "uid"] {
            assert_eq!(
                extra(&format!("{kind}-{field}")),
                &json!([object["metadata"][field]]),
                "{review}"
            );
        }
    }
    Ok(())
}

/// The Service is of a class that nobody serves, so that the status is the client's alone. Its
/// condition has no time.
fn a_foreign_balancer_keeps_its_status(stage: &Stage) -> Result<()> {
    let mut services = stage.all("Service");
    services.in_protobuf = true;
    let spec = json!({ "type": "LoadBalancer", "loadBalancerClass": "example.com/other", "ports": [{ "port": 80 }] });
    stage.put("Service", "foreign", json!({ "spec": spec }))?;
    let balanced = json!({
        "metadata": { "annotations": { "by": "status" } },
        "status": { "loadBalancer": { "ingress": [{ "ip": "203.0.113.1" }] } },
    });
    assert_has(
        &services.patch("foreign/status", MERGE, &balanced)?,
        &balanced,
    );
    let conditions =
        json!([{ "type": "Tried", "status": "True", "reason": "Test", "message": "by a test" }]);
    let updated = services.update("foreign/status", |service| {
        service["status"]["conditions"] = conditions.clone()
    })?;
    assert_has(
        &updated,
        &merged(balanced, json!({ "status": { "conditions": conditions } })),
    );
    services.delete("foreign")?;
    services.until_gone("foreign")
}
