//! The addresses and node ports of Services: seen as objects, and put right when somebody has
//! damaged them.

use crate::harness::{ADMIN, Cluster, Rest};
use http::Method;
use keelson_wait::eventually;
use serde_json::{Value, json};

const SERVICES: &str = "/api/v1/namespaces/default/services";
const ADDRESSES: &str = "/apis/networking.k8s.io/v1/ipaddresses";

/// The object at the path as soon as it is as `expected` says.
async fn until(client: &mut Rest, path: &str, expected: impl Fn(u16, &Value) -> bool) -> Value {
    eventually(path, async || {
        let (code, response) = client.json(Method::GET, path, Value::Null).await;
        expected(code, &response).then_some(response)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn addresses_are_objects_and_are_put_right() {
    let mut cluster = Cluster::start().await;
    let mut client = cluster.rest(ADMIN).await;
    let service = json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}});
    let (code, made) = client.json(Method::POST, SERVICES, service).await;
    assert_eq!(code, 201, "{made}");
    let path = format!(
        "{ADDRESSES}/{}",
        made["spec"]["clusterIP"].as_str().unwrap_or_default()
    );
    let address = until(&mut client, &path, |code, _| code == 200).await;
    assert_eq!(
        address["spec"]["parentRef"],
        json!({"resource": "services", "namespace": "default", "name": "web"}),
        "{address}"
    );
    assert_eq!(
        address["metadata"]["labels"],
        json!({"ipaddress.kubernetes.io/ip-family": "IPv4", "ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io"})
    );
    let range = until(
        &mut client,
        "/apis/networking.k8s.io/v1/servicecidrs/kubernetes",
        |code, _| code == 200,
    )
    .await;
    assert_eq!(range["status"]["conditions"][0]["type"], "Ready", "{range}");

    // somebody deletes the one and brings back another
    let (code, _) = client.json(Method::DELETE, &path, Value::Null).await;
    assert_eq!(code, 200);
    let mut leaked = json!({"spec": {"parentRef": {"resource": "services", "namespace": "default", "name": "gone"}}});
    leaked["metadata"] = json!({"name": "10.0.0.77", "labels": address["metadata"]["labels"]});
    let (code, made) = client.json(Method::POST, ADDRESSES, leaked).await;
    assert_eq!(code, 201, "{made}");

    cluster.restart().await;
    let mut client = cluster.rest(ADMIN).await;
    let again = until(&mut client, &path, |code, _| code == 200).await;
    assert_eq!(again["spec"]["parentRef"], address["spec"]["parentRef"]);
    until(&mut client, &format!("{ADDRESSES}/10.0.0.77"), |code, _| {
        code == 404
    })
    .await;
    let events = "/api/v1/namespaces/default/events?fieldSelector=involvedObject.name%3Dweb";
    let told = until(&mut client, events, |_, list| list["items"][0].is_object()).await;
    assert_eq!(
        told["items"][0]["reason"], "ClusterIPNotAllocated",
        "{told}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_services_and_endpoints_are_refused() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    let slice = |endpoints: Vec<Value>| json!({"metadata": {"name": "web"}, "addressType": "IPv4", "ports": [{"port": 80}], "endpoints": endpoints});
    let at = |address: &str| json!({"addresses": [address]});
    let service = |name: &str, port: i64| json!({"metadata": {"name": name}, "spec": {"ports": [{"port": port}]}});
    let table = [
        (
            SERVICES,
            service("web", 70_000),
            "spec.ports[0].port: Invalid value: 70000: must be between 1 and 65535",
        ),
        (
            SERVICES,
            service(&"a".repeat(300), 80),
            "must be no more than 63 ",
        ),
        (
            slices,
            slice(vec![at("127.0.0.1")]),
            "may not be in the loopback range (127.0.0.0/8, ::1/128)",
        ),
        (
            slices,
            slice(vec![at("169.254.169.254")]),
            "may not be in the link-local range (169.254.0.0/16, fe80::/10)",
        ),
        (
            slices,
            slice(vec![at("fd00::1")]),
            "endpoints[0].addresses: Invalid value: \"fd00::1\": must be an IPv4 address",
        ),
        (
            slices,
            slice(vec![at("10.1.1.1"); 1001]),
            "endpoints: Too many: 1001: must have at most 1000 items",
        ),
    ];
    for (path, object, expected) in table {
        let (code, refused) = client.json(Method::POST, path, object).await;
        let message = refused["message"].as_str().unwrap_or_default();
        assert!(
            code == 422 && message.contains(expected),
            "{code} {message}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_ports_come_from_the_chosen_range() {
    let cluster =
        Cluster::start_with(|_| vec!["--service-node-port-range=8000-8001".to_owned()]).await;
    let mut client = cluster.rest(ADMIN).await;
    let mut create = async |name: &str, spec: Value| {
        client
            .json(
                Method::POST,
                SERVICES,
                json!({"metadata": {"name": name}, "spec": spec}),
            )
            .await
    };
    let balanced = |health: Value| {
        json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": health,
            "ports": [{"port": 80}]})
    };
    for spec in [
        json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080}]}),
        balanced(json!(30080)),
    ] {
        let (code, status) = create("outside", spec).await;
        assert!(
            code == 422
                && status
                    .to_string()
                    .contains("The range of valid ports is 8000-8001"),
            "{status}"
        );
    }
    let (_, made) = create("both", balanced(json!(8000))).await;
    assert_eq!(made["spec"]["ports"][0]["nodePort"], 8001, "{made}");
    let (code, status) = create(
        "third",
        json!({"type": "NodePort", "ports": [{"port": 80}]}),
    )
    .await;
    assert!(
        code == 422 && status.to_string().contains("range is full"),
        "{status}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_port_is_not_one_that_another_namespace_has_at_a_node() {
    let cluster =
        Cluster::start_with(|_| vec!["--service-node-port-range=8000-8001".to_owned()]).await;
    let mut client = cluster.rest(ADMIN).await;
    let status = json!({"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]});
    client
        .create(
            "/api/v1/nodes",
            json!({"metadata": {"name": "one"}, "status": status}),
        )
        .await;
    let others = "/api/v1/namespaces/kube-system/services";
    for (name, address, port) in [
        ("at-node", "192.0.2.1", 8000),
        ("elsewhere", "192.0.2.2", 8001),
    ] {
        let spec = json!({"externalIPs": [address], "ports": [{"port": port}]});
        client
            .create(others, json!({"metadata": {"name": name}, "spec": spec}))
            .await;
    }
    // A list waits for the cache.
    for path in [others, "/api/v1/nodes"] {
        client.json(Method::GET, path, Value::Null).await;
    }
    let asking = |port: Value| json!({"metadata": {"name": "web"}, "spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": port}]}});
    let (code, status) = client
        .json(Method::POST, SERVICES, asking(json!(8000)))
        .await;
    assert!(
        code == 422 && status.to_string().contains("already allocated"),
        "{status}"
    );
    assert_eq!(
        client.create(SERVICES, asking(Value::Null)).await["spec"]["ports"][0]["nodePort"],
        8001
    );
}

const DUAL_STACK: &str = "--service-cluster-ip-range=10.96.0.0/16,fd00:96::/64";

/// `4` and `6` for the Service's families and for its addresses, which must agree; or the message
/// of the error.
fn families((code, service): (u16, Value)) -> String {
    if code >= 300 {
        return service["message"].as_str().unwrap_or_default().to_owned();
    }
    let digits = |list: &str, of_six: char| -> String {
        let entries = service["spec"][list].as_array().into_iter().flatten();
        entries
            .map(|entry| {
                if entry.to_string().contains(of_six) {
                    '6'
                } else {
                    '4'
                }
            })
            .collect()
    };
    assert_eq!(
        digits("ipFamilies", '6'),
        digits("clusterIPs", ':'),
        "{service}"
    );
    assert_eq!(
        service["spec"]["clusterIP"],
        service["spec"]["clusterIPs"][0]
    );
    digits("ipFamilies", '6')
}

fn web(name: &str, mut spec: Value) -> Value {
    spec["ports"] = json!([{"port": 80}]);
    json!({"metadata": {"name": name}, "spec": spec})
}

#[tokio::test(flavor = "multi_thread")]
async fn services_have_the_families_that_they_ask_for() {
    let cluster = Cluster::start_with(|_| vec![DUAL_STACK.to_owned()]).await;
    let mut client = cluster.rest(ADMIN).await;
    let both = json!(["fd00:96::7", "10.96.0.7"]);
    let creations = [
        (
            json!({"clusterIP": both[0], "clusterIPs": both}),
            "when multiple cluster IPs are specified",
        ),
        (
            json!({"clusterIP": both[0], "clusterIPs": both, "ipFamilyPolicy": "PreferDualStack"}),
            "64",
        ),
        (
            json!({"clusterIP": "fd00:96:0::0007"}),
            "provided IP is already allocated",
        ),
        (
            json!({"clusterIP": "fd00:97::7"}),
            "does not match the current range",
        ),
        (
            json!({"clusterIP": "fd00:96::ffff:0:0:8", "ipFamilyPolicy": "RequireDualStack"}),
            "64",
        ),
        (json!({}), "4"),
        (json!({"ipFamilies": ["IPv6"]}), "6"),
        (json!({"ipFamilyPolicy": "PreferDualStack"}), "46"),
        (
            json!({"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv6"]}),
            "64",
        ),
    ];
    let is_as = |found: &str, expected: &str| {
        found == expected || (expected.len() > 2 && found.contains(expected))
    };
    for (number, (spec, expected)) in creations.into_iter().enumerate() {
        let found = families(
            client
                .json(Method::POST, SERVICES, web(&format!("s{number}"), spec))
                .await,
        );
        assert!(is_as(&found, expected), "{number}: {found}");
    }
    let updates = [
        (
            json!({"clusterIPs": [both[0], "10.96.0.8"]}),
            "spec.clusterIPs[1]: Invalid value",
        ),
        (
            json!({"clusterIPs": [both[0]]}),
            "must be 'SingleStack' to release the secondary cluster IP",
        ),
        (
            json!({"ipFamilies": ["IPv6"]}),
            "must be 'SingleStack' to release the secondary IP family",
        ),
        (json!({"ipFamilies": null, "clusterIPs": null}), "64"),
        (json!({"ipFamilyPolicy": "SingleStack"}), "6"),
        (json!({"ipFamilies": ["IPv4"]}), "may not change once set"),
        // The address was released.
        (
            json!({"ipFamilyPolicy": "RequireDualStack", "clusterIPs": both}),
            "64",
        ),
        (
            json!({"ipFamilyPolicy": "SingleStack", "ipFamilies": ["IPv6"], "clusterIPs": [both[0]]}),
            "6",
        ),
        (json!({"ipFamilyPolicy": "PreferDualStack"}), "64"),
        (
            json!({"type": "ExternalName", "externalName": "web.test"}),
            "",
        ),
    ];
    for (spec, expected) in updates {
        let found = families(
            client
                .json(
                    Method::PATCH,
                    &format!("{SERVICES}/s1"),
                    json!({"spec": spec}),
                )
                .await,
        );
        assert!(is_as(&found, expected), "{spec}: {found}");
    }
    until(
        &mut client,
        &format!("{ADDRESSES}/fd00:96::7"),
        |code, _| code == 404,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_family_is_added_and_changes_no_service() {
    const RANGE: &str = "/apis/networking.k8s.io/v1/servicecidrs/kubernetes";
    const NODE: &str = "/api/v1/nodes/one";
    let ranges = |second: &str| json!({"spec": {"podCIDRs": ["10.244.0.0/24", second]}});
    let mut cluster = Cluster::start().await;
    let mut client = cluster.rest(ADMIN).await;
    client
        .create(
            SERVICES,
            web("old", json!({"ipFamilyPolicy": "PreferDualStack"})),
        )
        .await;
    client
        .create(
            "/api/v1/nodes",
            json!({"metadata": {"name": "one"}, "spec": {"podCIDR": "10.244.0.0/24"}}),
        )
        .await;
    assert_eq!(
        client
            .json(Method::PATCH, NODE, ranges("fd00:244::/64"))
            .await
            .0,
        422
    );
    let refused = families(
        client
            .json(
                Method::POST,
                SERVICES,
                web("six", json!({"clusterIP": "fd00:96::7"})),
            )
            .await,
    );
    assert!(
        refused.ends_with("IPv6 is not configured on this cluster"),
        "{refused}"
    );
    until(&mut client, RANGE, |code, _| code == 200).await;

    cluster.flags.push(DUAL_STACK.to_owned());
    cluster.restart().await;
    let mut client = cluster.rest(ADMIN).await;
    until(&mut client, RANGE, |_, range| {
        range["spec"]["cidrs"] == json!(["10.96.0.0/16", "fd00:96::/64"])
    })
    .await;
    for (second, code) in [
        ("10.244.1.0/24", 422),
        ("fd00:244::/64", 200),
        ("fd00:245::/64", 422),
    ] {
        assert_eq!(
            client.json(Method::PATCH, NODE, ranges(second)).await.0,
            code,
            "{second}"
        );
    }
    let old = format!("{SERVICES}/old");
    assert_eq!(
        families(
            client
                .json(
                    Method::PATCH,
                    &old,
                    json!({"metadata": {"labels": {"a": "b"}}})
                )
                .await
        ),
        "4"
    );
    let required = json!({"spec": {"ipFamilyPolicy": "RequireDualStack"}});
    assert_eq!(
        families(client.json(Method::PATCH, &old, required).await),
        "46"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_kubernetes_service_has_the_first_address_of_the_primary_range() {
    let cluster = Cluster::start_with(|_| {
        vec!["--service-cluster-ip-range=fd00:96::/112,10.96.0.0/16".to_owned()]
    })
    .await;
    let mut client = cluster.rest(ADMIN).await;
    let service = until(&mut client, &format!("{SERVICES}/kubernetes"), |code, _| {
        code == 200
    })
    .await;
    assert_eq!(service["spec"]["clusterIPs"], json!(["fd00:96::1"]));
}
