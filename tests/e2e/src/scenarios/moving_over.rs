//! What people bring along from k3s: classes of Ingresses, other load balancers and controllers,
//! and names that k3s provides.

use keelson_harness::{Kubectl, Result, Scenario, eventually};
use serde_json::{Value, json};

use super::World;
use super::asking::nodes;
use super::ingress::{apply, curl, until, until_nothing_is_served};

pub fn scenarios() -> [Scenario<World>; 3] {
    [
        Scenario::alone("ingress-classes-keep-their-addresses", classes),
        Scenario::alone("other-balancers-and-controllers", other_balancers).slow(),
        Scenario::beside("names-that-k3s-provides", names_of_k3s),
    ]
}

const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by=metrics.keelson.dev";

fn create(kubectl: &Kubectl, object: &Value) -> Result<()> {
    kubectl
        .feed("create --filename=-", &object.to_string())
        .map(drop)
}

fn ingress_class(name: &str, controller: &str, annotations: &Value) -> Value {
    json!({ "apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
        "metadata": { "name": name, "annotations": annotations }, "spec": { "controller": controller } })
}

/// Returns the addresses in an object's status, in brackets.
fn addresses(kubectl: &Kubectl, object: &str) -> Result<String> {
    Ok(format!(
        "[{}]",
        kubectl.run(&format!(
            "get {object} --output=jsonpath={{.status.loadBalancer.ingress[*].ip}}"
        ))?
    ))
}

fn classes(world: &mut World) -> Result<()> {
    let kubectl = world.namespace("classes")?;
    let (system, node, slot) = (
        kubectl.within("kube-system"),
        nodes(&kubectl)?.remove(0),
        world.cluster.slot()?,
    );
    let [public, private] = [202, 203].map(|last| format!("172.29.{slot}.{last}"));
    let get = |address: &str, class: &str| {
        curl(address, &format!("--header Host:{class}.test shop.test"))
    };
    let served_at = |class: &str, expected: [&str; 3]| {
        [&node, &public, &private]
            .into_iter()
            .zip(expected)
            .try_for_each(|(address, status)| {
                until(
                    &format!("{class} gets {status} at {address}"),
                    status,
                    || get(address, class),
                )
            })
    };
    kubectl.run(&format!(
        "create deployment web --image={}",
        world.image("nginx:1")?
    ))?;
    kubectl.run("expose deployment web --port=80")?;
    for (class, address) in [("public", &public), ("private", &private)] {
        let annotations = json!({ "keelson.dev/service-type": "LoadBalancer", "metallb.io/loadBalancerIPs": address });
        create(
            &kubectl,
            &ingress_class(class, "keelson.dev/gateway", &annotations),
        )?;
    }
    for class in ["keelson", "public", "private"] {
        kubectl.run(&format!(
            "create ingress {class} --class={class} --rule={class}.test/*=web:80"
        ))?;
    }
    until(
        "the class without an address of its own is served",
        "200",
        || get(&node, "keelson"),
    )?;
    until("the other says what it lacks", "AddressNotAssigned", || {
        kubectl.run("get events")
    })?;
    assert!(
        get(&node, "private")?.ends_with("404"),
        "a class is served at the nodes while it has no address"
    );

    system.run(&format!(
        "create configmap load-balancer-pools --from-literal=lan={public},{private}"
    ))?;
    served_at("keelson", ["200", "404", "404"])?;
    served_at("public", ["404", "200", "404"])?;
    served_at("private", ["404", "404", "200"])?;
    until(
        "the status has the address",
        &format!("[{private}]"),
        || addresses(&kubectl, "ingress private"),
    )?;

    // The sign-on is asked at the private address, where it refuses, and not at the nodes', where
    // the same path is open.
    let nginx = "nginx.ingress.kubernetes.io";
    for (class, annotation) in [
        ("private", "denylist-source-range=0.0.0.0/0"),
        ("keelson", "rewrite-target=/"),
    ] {
        let rule = "--rule=private.test/oauth2*=web:80";
        kubectl.run(&format!(
            "create ingress sso-{class} --class={class} {rule} --annotation={nginx}/{annotation}"
        ))?;
    }
    kubectl.run(&format!(
        "annotate ingress private {nginx}/auth-url=https://$host/oauth2/auth"
    ))?;
    until("the class's own sign-on decides", "403", || {
        get(&private, "private")
    })?;

    // An earlier release's Service has no mark.
    let service = format!(
        "gateway-{}",
        kubectl.run("get ingressclass public --output=jsonpath={.metadata.uid}")?
    );
    system.run(&format!(
        "annotate service {service} keelson.dev/exclusive-address-"
    ))?;
    until("it is marked", r#"exclusive-address":"true"#, || {
        system.run(&format!(
            "get service {service} --output=jsonpath={{.metadata.annotations}}"
        ))
    })?;
    served_at("public", ["404", "200", "404"])?;

    create(
        &kubectl,
        &ingress_class("internal", "keelson.dev/gateway", &json!({})),
    )?;
    kubectl.run("create ingress internal --class=internal --rule=internal.test/*=web:80")?;
    until(
        "a further class asks for a choice",
        "may be a private one",
        || kubectl.run("get events"),
    )?;
    assert!(
        get(&node, "internal")?.ends_with("404"),
        "a class is served at the nodes unasked"
    );
    kubectl.run("annotate ingressclass internal keelson.dev/exclusive-address=false")?;
    served_at("internal", ["200", "404", "404"])?;

    kubectl.run("delete ingress,deployment --all")?;
    kubectl.run("delete ingressclass public private internal")?;
    until_nothing_is_served(&system)?;
    system.run("delete configmap load-balancer-pools").map(drop)
}

fn other_balancers(world: &mut World) -> Result<()> {
    let kubectl = world.namespace("other-balancers")?;
    let (nodes, foreign) = (
        nodes(&kubectl)?,
        format!("172.29.{}.204", world.cluster.slot()?),
    );
    let on_nodes = format!("[{}]", nodes.join(" "));
    let events = |name: &str| {
        kubectl.run(&format!(
            "get events --field-selector=involvedObject.name={name}"
        ))
    };
    let balancer = |name: &str, port: u16| {
        let spec = json!({ "type": "LoadBalancer", "loadBalancerIP": foreign, "ports": [{ "port": port }] });
        apply(&kubectl, "v1", "Service", name, &spec)
    };
    let set_status = |name: &str, entries: Value| {
        let patch = json!({ "status": { "loadBalancer": { "ingress": entries } } });
        kubectl.run(&format!(
            "patch service {name} --subresource=status --type=merge --patch={patch}"
        ))
    };

    balancer("dns", 8053)?;
    until("it has the nodes' addresses", &on_nodes, || {
        addresses(&kubectl, "service dns")
    })?;
    until(
        "the ignored address is reported",
        "loadBalancerIP is ignored",
        || events("dns"),
    )?;
    set_status("dns", json!([{ "ip": foreign }]))?;
    until(
        "it is left to the other",
        "Another load balancer (kubectl-patch)",
        || events("dns"),
    )?;
    assert_eq!(addresses(&kubectl, "service dns")?, format!("[{foreign}]"));
    set_status("dns", Value::Null)?;
    until("it is taken back", &on_nodes, || {
        addresses(&kubectl, "service dns")
    })?;

    let webhooks = "metallb-webhook-configuration";
    let kind = "ValidatingWebhookConfiguration";
    create(
        &kubectl,
        &json!({ "apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": { "name": webhooks } }),
    )?;
    eventually("a status that MetalLB has cleared stays empty", || {
        set_status("dns", Value::Null)?;
        events("dns").and_then(|all| {
            if all.contains("MetalLB is installed") {
                Ok(())
            } else {
                Err(all.into())
            }
        })
    })?;
    assert_eq!(addresses(&kubectl, "service dns")?, "[]");
    kubectl.run(&format!("delete {kind} {webhooks}"))?;
    until("it is served once MetalLB has gone", &on_nodes, || {
        addresses(&kubectl, "service dns")
    })?;

    // Only the other controller's Service responds with 200 for an unknown host.
    kubectl.run(&format!(
        "create deployment web --image={}",
        world.image("nginx:1")?
    ))?;
    kubectl.run("expose deployment web --port=80")?;
    kubectl.run("create ingress web --rule=shop.test/*=web:80")?;
    until("the gateway has port 80", "200", || {
        curl(&nodes[0], "shop.test")
    })?;
    create(
        &kubectl,
        &ingress_class("other", "example.test/ingress", &json!({})),
    )?;
    kubectl.run("expose deployment web --name=other --port=80 --type=LoadBalancer")?;
    for node in &nodes {
        until("the other controller has it", "200", || {
            curl(node, "--header Host:unknown.test shop.test")
        })?;
    }
    kubectl.run("delete ingress,deployment,service --all")?;
    kubectl.run("delete ingressclass other")?;
    until_nothing_is_served(&kubectl.within("kube-system"))
}

fn names_of_k3s(world: &World) -> Result<()> {
    let kubectl = world.namespace("names-of-k3s")?;
    let claim = json!({ "storageClassName": "local-path", "accessModes": ["ReadWriteOnce"],
        "resources": { "requests": { "storage": "1Mi" } } });
    apply(&kubectl, "v1", "PersistentVolumeClaim", "data", &claim)?;
    let container = json!({ "name": "c", "image": world.image("nginx:1")?, "volumeMounts": [{ "name": "d", "mountPath": "/d" }] });
    let volume = json!({ "name": "d", "persistentVolumeClaim": { "claimName": "data" } });
    apply(
        &kubectl,
        "v1",
        "Pod",
        "web",
        &json!({ "containers": [container], "volumes": [volume] }),
    )?;
    until("the pod has its volume", "Running", || {
        kubectl.run("get pod web --output=jsonpath={.status.phase}")
    })?;
    let rejection = kubectl.refused(
        r#"run gpu --image=none --overrides={"spec":{"runtimeClassName":"nvidia"}}"#,
        None,
    )?;
    assert!(
        rejection.contains("with that name as its handler"),
        "{rejection}"
    );

    let finalizers = ["service.kubernetes.io/load-balancer-cleanup"];
    let spec = json!({ "type": "LoadBalancer", "ports": [{ "port": 8054 }] });
    let metadata = json!({ "name": "exported", "finalizers": finalizers });
    create(
        &kubectl,
        &json!({ "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec }),
    )?;
    kubectl.run("delete service exported --timeout=60s")?;

    // The Services of kube-prometheus-stack, whose Prometheus reads Endpoints.
    let system = kubectl.within("kube-system");
    for (key, component) in [("k8s-app", "kube-dns"), ("component", "kube-scheduler")] {
        let spec = json!({ "clusterIP": "None", "selector": { key: component }, "ports": [{ "name": "http-metrics", "port": 1 }] });
        let name = format!("stack-{component}");
        apply(&system, "v1", "Service", &name, &spec)?;
        let own = format!("--selector=kubernetes.io/service-name={component},{MANAGED_BY}");
        let port = eventually("the component's port is listed", || {
            system.run(&format!(
                "get endpointslices {own} --output=jsonpath={{.items[0].ports[0].port}}"
            ))
        })?;
        until(
            "the chart's Service has it",
            &format!(r#""name":"http-metrics","port":{port}"#),
            || {
                system.run(&format!(
                    "get endpoints {name} --output=jsonpath={{.subsets[*].ports}}"
                ))
            },
        )?;
        system.run(&format!("delete service {name}"))?;
        eventually("its slices go with it", || {
            let left = system.run(&format!(
                "get endpointslices --selector=kubernetes.io/service-name={name} --output=name"
            ))?;
            if left.is_empty() {
                Ok(())
            } else {
                Err(left.into())
            }
        })?;
    }
    kubectl.run("delete pod,pvc --all --wait=false").map(drop)
}
