//! The addresses and node ports of Services: seen as objects, and put right when somebody has damaged them.

use std::time::Duration;

use crate::harness::{ADMIN, Cluster, Rest};
use http::Method;
use serde_json::{Value, json};

const SERVICES: &str = "/api/v1/namespaces/default/services";
const ADDRESSES: &str = "/apis/networking.k8s.io/v1/ipaddresses";

/// The object at the path as soon as it is as `expected` says.
async fn until(client: &mut Rest, path: &str, expected: impl Fn(u16, &Value) -> bool) -> Value {
    let wait = async {
        loop {
            let (code, answer) = client.json(Method::GET, path, Value::Null).await;
            if expected(code, &answer) {
                return answer;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait).await.expect("it comes about within a minute")
}

#[tokio::test(flavor = "multi_thread")]
async fn addresses_are_objects_and_are_put_right() {
    let mut cluster = Cluster::start().await;
    let mut client = cluster.rest(ADMIN).await;
    let service = json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}});
    let (code, made) = client.json(Method::POST, SERVICES, service).await;
    assert_eq!(code, 201, "{made}");
    let path = format!("{ADDRESSES}/{}", made["spec"]["clusterIP"].as_str().unwrap_or_default());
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
    let range = until(&mut client, "/apis/networking.k8s.io/v1/servicecidrs/kubernetes", |code, _| code == 200).await;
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
    until(&mut client, &format!("{ADDRESSES}/10.0.0.77"), |code, _| code == 404).await;
    let events = "/api/v1/namespaces/default/events?fieldSelector=involvedObject.name%3Dweb";
    let told = until(&mut client, events, |_, list| list["items"][0].is_object()).await;
    assert_eq!(told["items"][0]["reason"], "ClusterIPNotAllocated", "{told}");
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_services_and_endpoints_are_refused() {
    let cluster = Cluster::start().await;
    let mut client = cluster.rest(ADMIN).await;
    let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    let slice = |endpoints: Vec<Value>| json!({"metadata": {"name": "web"}, "addressType": "IPv4", "ports": [{"port": 80}], "endpoints": endpoints});
    let at = |address: &str| json!({"addresses": [address]});
    let service = |name: &str, port: i64| json!({"metadata": {"name": name}, "spec": {"ports": [{"port": port}]}});
    let table = [
        (SERVICES, service("web", 70_000), "spec.ports[0].port: Invalid value: 70000: must be between 1 and 65535"),
        (SERVICES, service(&"a".repeat(300), 80), "must be no more than 63 "),
        (slices, slice(vec![at("127.0.0.1")]), "may not be in the loopback range (127.0.0.0/8, ::1/128)"),
        (slices, slice(vec![at("169.254.169.254")]), "may not be in the link-local range (169.254.0.0/16, fe80::/10)"),
        (
            slices,
            slice(vec![at("fd00::1")]),
            "endpoints[0].addresses: Invalid value: \"fd00::1\": must be an IPv4 address",
        ),
        (slices, slice(vec![at("10.1.1.1"); 1001]), "endpoints: Too many: 1001: must have at most 1000 items"),
    ];
    for (path, object, expected) in table {
        let (code, refused) = client.json(Method::POST, path, object).await;
        let message = refused["message"].as_str().unwrap_or_default();
        assert!(code == 422 && message.contains(expected), "{code} {message}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_ports_come_from_the_chosen_range() {
    let cluster = Cluster::start_with(|_| vec!["--service-node-port-range=8000-8001".to_owned()]).await;
    let mut client = cluster.rest(ADMIN).await;
    let mut create = async |name: &str, spec: Value| {
        client.json(Method::POST, SERVICES, json!({"metadata": {"name": name}, "spec": spec})).await
    };
    let balanced = |health: Value| {
        json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": health,
            "ports": [{"port": 80}]})
    };
    for spec in [json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080}]}), balanced(json!(30080))] {
        let (code, status) = create("outside", spec).await;
        assert!(code == 422 && status.to_string().contains("The range of valid ports is 8000-8001"), "{status}");
    }
    let (_, made) = create("both", balanced(json!(8000))).await;
    assert_eq!(made["spec"]["ports"][0]["nodePort"], 8001, "{made}");
    let (code, status) = create("third", json!({"type": "NodePort", "ports": [{"port": 80}]})).await;
    assert!(code == 422 && status.to_string().contains("range is full"), "{status}");
}
