//! The components as kube-prometheus finds and scrapes them.

use keelson_harness::{Result, Scenario, eventually, run};
use serde_json::json;

use super::World;
use super::machines::until;

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::beside("components-are-scraped", scraped)];

const RESOURCES: &str = "/metrics/resources";
/// The Service's label, the port's name, its scheme, and a metric that it must have.
const TARGETS: [(&str, &str, &str, &str); 5] = [
    (
        "app.kubernetes.io/name=kube-controller-manager",
        "https-metrics",
        "https",
        "workqueue_depth{name=\"deployment\"}",
    ),
    (
        "app.kubernetes.io/name=kube-scheduler",
        "https-metrics",
        "https",
        "scheduler_pending_pods{queue=\"active\"}",
    ),
    (
        "app.kubernetes.io/name=etcd",
        "https-metrics",
        "https",
        "etcd_server_has_leader 1",
    ),
    (
        "app.kubernetes.io/name=kube-proxy",
        "http-metrics",
        "http",
        "kubeproxy_sync_proxy_rules_duration_seconds_count",
    ),
    (
        "k8s-app=kube-dns",
        "metrics",
        "http",
        "coredns_cache_entries",
    ),
];

fn scraped(world: &World) -> Result<()> {
    let kubectl = world.namespace("scraping")?;
    kubectl.run("create serviceaccount prometheus")?;
    kubectl.run(
        "create clusterrolebinding scraping --clusterrole=system:monitoring --serviceaccount=scraping:prometheus",
    )?;
    let (allowed, other) = (
        kubectl.run("create token prometheus")?,
        kubectl.run("create token default")?,
    );
    let system = kubectl.within("kube-system");
    for (label, port_name, scheme, metric) in TARGETS {
        let url = eventually("the port is listed", || {
            let service = system.run(&format!(
                "get services --selector={label} --output=jsonpath={{.items[0].metadata.name}}"
            ))?;
            let slices = system.run(&format!(
                "get endpointslices --selector=kubernetes.io/service-name={service} --output=json"
            ))?;
            let slices: serde_json::Value = serde_json::from_str(&slices)?;
            let slice = slices["items"]
                .as_array()
                .into_iter()
                .flatten()
                .find(|slice| slice["ports"][0]["name"] == port_name);
            let slice = slice.ok_or("no slice has it")?;
            let address = slice["endpoints"][0]["addresses"][0]
                .as_str()
                .ok_or("it has no address")?;
            Ok(format!(
                "{scheme}://{address}:{}",
                slice["ports"][0]["port"]
            ))
        })?;
        let get = |path: &str, token: &str| -> Result<String> {
            let (header, url) = (
                format!("Authorization: Bearer {}", token.trim()),
                format!("{url}{path}"),
            );
            let flags = [
                "--silent",
                "--insecure",
                "--noproxy",
                "*",
                "--write-out",
                "%{http_code}",
                "--header",
                &header,
                &url,
            ];
            Ok(run("curl", &flags, None)?.stdout)
        };
        for (path, wanted) in [
            ("/metrics", metric),
            ("/metrics", "process_cpu_seconds_total"),
            ("/metrics/slis", "kubernetes_healthcheck{"),
        ] {
            eventually(wanted, || {
                let page = get(path, &allowed)?;
                if page.lines().any(|line| line.starts_with(wanted)) {
                    Ok(())
                } else {
                    Err(page.into())
                }
            })?;
        }
        for (path, token, code) in [
            ("/metrics", "", "401"),
            ("/metrics", "x", "401"),
            ("/metrics", &other, "403"),
            ("/readyz", &allowed, "404"),
        ] {
            let page = get(path, token)?;
            assert!(page.ends_with(code), "{url}{path}: {page}");
        }
        // As upstream, `system:monitoring` does not allow the page that names all pods.
        let is_scheduler = label.ends_with("kube-scheduler");
        assert!(get(RESOURCES, &allowed)?.ends_with(if is_scheduler { "403" } else { "404" }));
        if is_scheduler {
            kubectl.run(&format!(
                "create clusterrole scraping --verb=get --non-resource-url={RESOURCES}"
            ))?;
            kubectl.run("create serviceaccount costs")?;
            kubectl.run("create clusterrolebinding costs --clusterrole=scraping --serviceaccount=scraping:costs")?;
            let pod = json!({ "metadata": { "name": "waiting" }, "spec": { "schedulerName": "nobody",
                "containers": [{ "name": "c", "image": "none:1", "resources": { "limits": { "cpu": "250m" } } }] } });
            kubectl
                .api
                .call("POST", "/api/v1/namespaces/scraping/pods", Some(&pod))?;
            let series = r#"{namespace="scraping",node="",pod="waiting",priority="0",resource="cpu",scheduler="nobody",unit="cores"} 0.25"#;
            let token = kubectl.run("create token costs")?;
            until(2, series, || get(RESOURCES, &token))?;
            kubectl.run("delete pod waiting")?;
        }
    }

    let agent = "{.status.addresses[0].address}:{.status.daemonEndpoints.kubeletEndpoint.Port}";
    let url = format!(
        "https://{}/metrics",
        kubectl.run(&format!("get node node-1 --output=jsonpath={agent}"))?
    );
    let head = run(
        "curl",
        &[
            "--silent",
            "--insecure",
            "--noproxy",
            "*",
            "--http2",
            "--head",
            &url,
        ],
        None,
    )?;
    assert!(
        head.succeeded() && head.stdout.starts_with("HTTP/2 401"),
        "{head:?}"
    );

    // What a client makes up does not become a label.
    assert!(
        kubectl
            .api
            .call("GET", "/apis/made.up/v1/things", None)
            .is_err()
    );
    assert!(
        kubectl
            .api
            .call("GET", "/api/v1/namespaces/scraping/pods/a/made.up", None)
            .is_err()
    );
    let limits = json!({ "metadata": { "name": "dry" } });
    kubectl.api.call(
        "POST",
        "/api/v1/namespaces/scraping/limitranges?dryRun=All",
        Some(&limits),
    )?;
    let page = kubectl.run("get --raw=/metrics")?;
    let counted = r#"apiserver_request_total{code="201",component="apiserver",dry_run="All",group="",resource="limitranges",scope="resource",subresource="",verb="POST",version="v1"} "#;
    assert!(
        page.contains(counted) && !page.contains("made.up"),
        "{page}"
    );
    Ok(())
}
