//! What a tenant can make `plan` cost, and `why` print.

use keelson_harness::{Result, eventually};
use serde_json::{Value, json};

use super::{World, items, keelson, report};

const TENANT: &str = "-n costs --as=ann";

pub fn run(world: &World) -> Result<()> {
    let kubectl = world.namespace("costs")?;
    kubectl.run("create rolebinding team --clusterrole=admin --user=ann")?;
    eventually("she has her rights", || kubectl.run("--as=ann get roles"))?;
    let workload = |kind: &str, replicas: u32, template: Value| {
        let mut spec = json!({ "replicas": replicas, "selector": { "matchLabels": { "a": "b" } }, "template": template });
        if kind == "StatefulSet" {
            spec["podManagementPolicy"] = "Parallel".into();
        }
        json!({ "apiVersion": "apps/v1", "kind": kind, "metadata": { "name": "big" }, "spec": spec }).to_string()
    };
    let mut template = json!({ "metadata": { "labels": { "a": "b" } }, "spec": { "containers": [{ "name": "c", "image": "i" }] } });
    template["spec"]["containers"][0]["env"] =
        json!([{ "name": "LARGE", "value": "x".repeat(300_000) }]);
    // Together they are larger than one reply of the controllers.
    for kind in ["Deployment", "StatefulSet"] {
        let plan = report(
            world,
            &format!("plan apply -f - {TENANT}"),
            Some(&workload(kind, 20, template.clone())),
        )?;
        let pods = items(&plan, "effects")
            .iter()
            .filter(|effect| effect["object"]["kind"] == "Pod");
        assert_eq!(pods.count(), 20, "{plan:#}");
    }
    // They are twenty times their size when they are parsed, so a few pods reach the limit.
    template["spec"]["tolerations"] = vec![json!({ "operator": "Exists" }); 8000].into();
    template["spec"]["containers"][0]["env"] = Value::Null;
    let output = keelson(
        world,
        &format!("plan apply -f - {TENANT}"),
        Some(&workload("Deployment", 500, template)),
    )?;
    assert!(
        output.stderr.contains("more than the 64 MiB of memory"),
        "{output:?}"
    );

    let name = "reader$(touch marker)";
    let role = json!({ "metadata": { "name": name, "finalizers": ["example.com/hold"] } });
    let roles = "/apis/rbac.authorization.k8s.io/v1/namespaces/costs/roles";
    kubectl.api.call("POST", roles, Some(&role))?;
    kubectl.api.call("DELETE", roles, None)?;
    eventually("the command", || {
        let printed = keelson(world, "why namespace/costs", None)?.stdout;
        let is_quoted = printed.contains(&format!("kubectl patch -n costs 'role/{name}' "));
        if is_quoted {
            Ok(())
        } else {
            Err(printed.into())
        }
    })
}
