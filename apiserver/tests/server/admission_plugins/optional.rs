//! Plugins that are off by default or have settings. The files are as upstream's documentation
//! writes them.

use http::Method;
use serde_json::{Value, json};

use crate::authorization::support::*;
use crate::harness::{Cluster, NOBODY};

const NAMESPACES: &str = "/api/v1/namespaces";

async fn start(flags: &[&str], plugins: &str) -> Cluster {
    Cluster::start_with(|directory| {
        let text = format!("apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\nplugins:{plugins}");
        let file = format!("--admission-control-config-file={}", write(directory, "admission.yaml", &text));
        flags.iter().map(|flag| (*flag).to_owned()).chain([file]).collect()
    })
    .await
}

fn pods_of(namespace: &str) -> String {
    format!("{NAMESPACES}/{namespace}/pods")
}

#[tokio::test(flavor = "multi_thread")]
async fn plugins_place_pods_and_pull_their_images() {
    const PLUGINS: &str = "
- name: PodNodeSelector
  configuration:
    podNodeSelectorPluginConfig:
      clusterDefaultNodeSelector: pool=shared
      team: pool=team, disk=fast
- name: PodTolerationRestriction
  configuration:
    apiVersion: podtolerationrestriction.admission.k8s.io/v1alpha1
    kind: Configuration
    default:
    - {key: shared, operator: Exists}";
    let flags = [
        "--enable-admission-plugins=AlwaysPullImages,PodNodeSelector,PodTolerationRestriction",
        "--enable-admission-plugins=ExtendedResourceToleration,LimitPodHardAntiAffinityTopology,NamespaceAutoProvision",
        "--disable-admission-plugins=ServiceAccount,DefaultTolerationSeconds",
    ];
    let cluster = start(&flags, PLUGINS).await;
    let mut admin = admin(&cluster).await;

    let container = json!({"name": "c", "image": "a:1", "imagePullPolicy": "Never", "resources": {"limits": {"example.com/gpu": "1", "cpu": "1"}}});
    let fields = json!({"containers": [container], "volumes": [{"name": "v", "image": {"reference": "b:1"}}]});
    let spec = admin.create(&pods_of("new"), pod("web", fields)).await["spec"].take();
    assert_eq!(
        [
            &spec["containers"][0]["imagePullPolicy"],
            &spec["volumes"][0]["image"]["pullPolicy"]
        ],
        ["Always"; 2]
    );
    assert_eq!(
        (&spec["nodeSelector"], spec.get("serviceAccountName")),
        (&json!({"pool": "shared"}), None)
    );
    let tolerated: Vec<&Value> = spec["tolerations"]
        .as_array()
        .expect("tolerations")
        .iter()
        .map(|one| &one["key"])
        .collect();
    assert_eq!(
        tolerated,
        [
            "shared",
            "node.kubernetes.io/memory-pressure",
            "example.com/gpu"
        ]
    );
    let debug = json!({"spec": {"ephemeralContainers": [{"name": "e", "image": "private:1", "imagePullPolicy": "Never"}]}});
    let debugged = patch(
        &mut admin,
        &format!("{}/web/ephemeralcontainers", pods_of("new")),
        debug,
    )
    .await;
    assert_eq!(
        debugged["spec"]["ephemeralContainers"][0]["imagePullPolicy"],
        "Always"
    );

    let own = json!([{"key": "team", "operator": "Exists", "effect": "NoSchedule"}]);
    let annotations = json!({
        "scheduler.alpha.kubernetes.io/node-selector": "pool=team",
        "scheduler.alpha.kubernetes.io/defaultTolerations": own.to_string(),
        "scheduler.alpha.kubernetes.io/tolerationsWhitelist": r#"[{"key": "team", "operator": "Exists"}]"#,
    });
    admin
        .create(
            NAMESPACES,
            json!({"metadata": {"name": "team", "annotations": annotations}}),
        )
        .await;
    let placed = admin
        .create(
            &pods_of("team"),
            pod("web", json!({"nodeSelector": {"disk": "fast"}})),
        )
        .await;
    assert_eq!(
        placed["spec"]["nodeSelector"],
        json!({"disk": "fast", "pool": "team"})
    );
    assert_eq!(placed["spec"]["tolerations"], own);
    let zone = json!({"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "zone"}]});
    let table = [
        (
            json!({"nodeSelector": {"pool": "shared"}}),
            "conflicts with its namespace node label selector",
        ),
        (
            json!({"nodeSelector": {"gpu": "yes"}}),
            "labels conflict with its namespace whitelist",
        ),
        (
            json!({"tolerations": [{"operator": "Exists"}]}),
            "default tolerations) conflict with its namespace whitelist",
        ),
        (
            json!({"affinity": {"podAntiAffinity": zone}}),
            "has TopologyKey zone but only key kubernetes.io/hostname",
        ),
    ];
    for (fields, why) in table {
        assert_forbidden(
            admin
                .json(Method::POST, &pods_of("team"), pod("other", fields))
                .await,
            why,
        );
    }
    let later = json!({"spec": {"tolerations": [own[0], {"key": "other", "operator": "Exists"}]}});
    assert_forbidden(
        admin
            .json(Method::PATCH, &format!("{}/web", pods_of("team")), later)
            .await,
        "namespace whitelist",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn plugins_limit_events_external_ips_and_owners() {
    const PLUGINS: &str = "
  - name: EventRateLimit
    configuration:
      apiVersion: eventratelimit.admission.k8s.io/v1alpha1
      kind: Configuration
      limits:
        - type: Namespace
          qps: 1
          burst: 2
          cacheSize: 2000";
    let flags = [
        "--enable-admission-plugins=EventRateLimit,DenyServiceExternalIPs,OwnerReferencesPermissionEnforcement,NamespaceExists",
        "--disable-admission-plugins=NamespaceLifecycle",
    ];
    let cluster = start(&flags, PLUGINS).await;
    let (mut admin, mut nobody) = (admin(&cluster).await, cluster.rest(NOBODY).await);
    assert_refused(
        admin
            .json(
                Method::POST,
                &format!("{NAMESPACES}/absent/secrets"),
                named("a"),
            )
            .await,
        404,
        "namespaces",
    );

    let event = |namespace: &str| {
        json!({"metadata": {"generateName": "e-"}, "eventTime": "2026-01-01T00:00:00.000000Z", "type": "Normal", "action": "a",
            "reason": "r", "reportingController": "example.com/c", "reportingInstance": "i", "regarding": {"namespace": namespace}})
    };
    let events = |namespace: &str| format!("/apis/events.k8s.io/v1/namespaces/{namespace}/events");
    let mut response = (201, Value::Null);
    for _ in 0..1000 {
        response = admin
            .json(Method::POST, &events("default"), event("default"))
            .await;
        if response.0 != 201 {
            break;
        }
    }
    assert_refused(
        response,
        429,
        "Too many requests: limit reached on type Namespace for key default",
    );
    admin
        .create(&events("kube-public"), event("kube-public"))
        .await;

    let services = format!("{DEFAULT}/services");
    admin
        .create(
            &services,
            json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}}),
        )
        .await;
    let capture = json!({"spec": {"externalIPs": ["192.0.2.1"]}});
    assert_forbidden(
        admin
            .json(Method::PATCH, &format!("{services}/web"), capture)
            .await,
        "Use of external IPs is denied",
    );

    let rule = |verbs: &[&str], resource: &str| json!([{"verbs": verbs, "apiGroups": ["*"], "resources": [resource]}]);
    grant(
        &mut admin,
        "nobody",
        rule(&["create", "patch"], "configmaps"),
    )
    .await;
    let (maps, map) = (
        format!("{DEFAULT}/configmaps"),
        format!("{DEFAULT}/configmaps/a"),
    );
    let owned = |blocks: bool| {
        let owner = json!({"apiVersion": "v1", "kind": "Service", "name": "web", "uid": "1", "blockOwnerDeletion": blocks});
        json!({"metadata": {"name": "a", "ownerReferences": [owner]}})
    };
    assert_forbidden(
        nobody.json(Method::POST, &maps, owned(true)).await,
        "a resource you can't set finalizers on",
    );
    nobody.create(&maps, owned(false)).await;
    patch(&mut nobody, &map, json!({"data": {"a": "b"}})).await;
    grant(
        &mut admin,
        "nobody",
        rule(&["update"], "services/finalizers"),
    )
    .await;
    assert_forbidden(
        nobody.json(Method::PATCH, &map, owned(true)).await,
        "on a resource you can't delete",
    );
    grant(&mut admin, "nobody", rule(&["delete"], "configmaps")).await;
    patch(&mut nobody, &map, owned(true)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_security_has_defaults_and_exemptions() {
    const PLUGINS: &str = r#"
- name: PodSecurity
  configuration:
    apiVersion: pod-security.admission.config.k8s.io/v1 # see compatibility note
    kind: PodSecurityConfiguration
    # Defaults applied when a mode label is not set.
    defaults:
      enforce: "baseline"
      enforce-version: "latest"
      audit: "restricted"
      audit-version: "latest"
      warn: "privileged"
      warn-version: "latest"
    exemptions:
      # Array of authenticated usernames to exempt.
      usernames: [nobody]
      runtimeClasses: [sandbox]
      namespaces: [kube-system]"#;
    let cluster = start(&["--disable-admission-plugins=ServiceAccount"], PLUGINS).await;
    let (mut admin, mut nobody) = (admin(&cluster).await, cluster.rest(NOBODY).await);
    let on_host = |name: &str| pod(name, json!({"hostPID": true}));
    assert_forbidden(
        admin.json(Method::POST, PODS, on_host("a")).await,
        "violates PodSecurity \"baseline:latest\"",
    );
    admin.create(PODS, pod("modest", json!({}))).await;

    admin.create(&pods_of("kube-system"), on_host("a")).await;
    grant(
        &mut admin,
        "nobody",
        json!([{"verbs": ["create"], "apiGroups": [""], "resources": ["pods"]}]),
    )
    .await;
    nobody.create(PODS, on_host("by-user")).await;
    let class = json!({"metadata": {"name": "sandbox"}, "handler": "a"});
    admin
        .create("/apis/node.k8s.io/v1/runtimeclasses", class)
        .await;
    admin
        .create(
            PODS,
            pod(
                "by-class",
                json!({"hostPID": true, "runtimeClassName": "sandbox"}),
            ),
        )
        .await;

    let enforce = |name: &str, level: &str| json!({"metadata": {"name": name, "labels": {"pod-security.kubernetes.io/enforce": level}}});
    admin
        .create(NAMESPACES, enforce("open", "privileged"))
        .await;
    admin.create(&pods_of("open"), on_host("a")).await;
    let (path, merge) = (
        format!("{NAMESPACES}/kube-system"),
        [("content-type", "application/merge-patch+json")],
    );
    let (_, headers, _) = admin
        .send(
            Method::PATCH,
            &path,
            &merge,
            &enforce("kube-system", "restricted").to_string(),
        )
        .await;
    let warning = headers["warning"].to_str().expect("text");
    assert!(
        warning.contains(
            "is exempt from Pod Security, and the policy (enforce=restricted:latest) will be"
        ),
        "{warning}"
    );
}
