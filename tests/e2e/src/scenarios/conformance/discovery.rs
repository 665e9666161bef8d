//! All resources in one document.

use keelson_harness::{Result, eventually};
use serde_json::{Value, json};

use super::collection::{each, is_true};
use super::stage::{Spec, Stage};

pub const SPECS: &[Spec] = &[
    (
        "should support raw aggregated discovery endpoint Accept headers",
        |stage| are_listed(stage, AGGREGATED, &BUILT_IN),
    ),
    ("should support aggregated discovery interface", |stage| {
        are_listed(stage, OR_PLAIN, &BUILT_IN)
    }),
    (
        "should support raw aggregated discovery request for CRDs",
        |stage| a_definition_is_listed(stage, AGGREGATED),
    ),
    (
        "should support aggregated discovery interface for CRDs",
        |stage| a_definition_is_listed(stage, OR_PLAIN),
    ),
];

const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
/// What Go's discovery client accepts.
const OR_PLAIN: &str =
    "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";

const BUILT_IN: [&str; 19] = [
    "/v1/namespaces",
    "admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
    "apiextensions.k8s.io/v1/customresourcedefinitions",
    "apiregistration.k8s.io/v1/apiservices",
    "apps/v1/deployments",
    "authentication.k8s.io/v1/tokenreviews",
    "authorization.k8s.io/v1/selfsubjectaccessreviews",
    "autoscaling/v1/horizontalpodautoscalers",
    "autoscaling/v2/horizontalpodautoscalers",
    "batch/v1/jobs",
    "certificates.k8s.io/v1/certificatesigningrequests",
    "coordination.k8s.io/v1/leases",
    "discovery.k8s.io/v1/endpointslices",
    "events.k8s.io/v1/events",
    "networking.k8s.io/v1/ingresses",
    "node.k8s.io/v1/runtimeclasses",
    "policy/v1/poddisruptionbudgets",
    "scheduling.k8s.io/v1/priorityclasses",
    "storage.k8s.io/v1/csinodes",
];

/// Go's client knows the document by its media type, and skips stale versions and resources without
/// a kind.
fn are_listed(stage: &Stage, accepted: &str, wanted: &[&str]) -> Result<()> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut listed: Vec<String> = Vec::new();
    for path in ["/api", "/apis"] {
        let (response, body) =
            stage
                .kubectl
                .api
                .begin("GET", path, &[("Accept", accepted)], &[])?;
        assert_eq!(response.header("content-type"), Some(AGGREGATED));
        let document: Value = serde_json::from_reader(body)?;
        for group in each(&document["items"]) {
            for version in
                each(&group["versions"]).filter(|version| version["freshness"] != "Stale")
            {
                let resources = each(&version["resources"])
                    .filter(|one| one["responseKind"]["kind"].is_string());
                let parts = resources.map(|one| {
                    [
                        &group["metadata"]["name"],
                        &version["version"],
                        &one["resource"],
                    ]
                });
                listed.extend(parts.map(|parts| parts.map(text).join("/")));
            }
        }
    }
    let missing = wanted
        .iter()
        .find(|&wanted| !listed.iter().any(|listed| listed == wanted));
    missing.map_or(Ok(()), |missing| {
        Err(format!("{missing} is not among {listed:?}").into())
    })
}

/// Its kind begins with a small letter.
fn a_definition_is_listed(stage: &Stage, accepted: &str) -> Result<()> {
    let (group, definitions) = (
        format!("{}.example.com", stage.name),
        stage.all("CustomResourceDefinition"),
    );
    let name = format!("buoys.{group}");
    let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
    let spec = json!({
        "group": group,
        "scope": "Namespaced",
        "names": { "plural": "buoys", "singular": "buoy", "kind": "buoy", "listKind": "buoyList" },
        "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
    });
    stage.put(&definitions.kind, &name, json!({ "spec": spec }))?;
    definitions.until(&name, |definition| is_true(definition, "Established"))?;
    eventually("the definition is discovered", || {
        are_listed(stage, accepted, &[&format!("{group}/v1/buoys")])
    })?;
    definitions.delete(&name)?;
    definitions.until_gone(&name)
}
