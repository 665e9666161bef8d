use serde_json::{Value, json};

use super::*;

fn slice(endpoints: Value) -> EndpointSlice {
    let ports =
        json!([{"name": "http", "port": 8080}, {"name": "dns", "port": 53, "protocol": "UDP"}]);
    serde_json::from_value(
        json!({"addressType": "IPv4", "metadata": {}, "endpoints": endpoints, "ports": ports}),
    )
    .expect("an EndpointSlice")
}

fn locality() -> Locality {
    Locality {
        node: "here".to_owned(),
        zone: "a".to_owned(),
    }
}

fn collected(slices: &[EndpointSlice]) -> Endpoints {
    collect(slices, "http", Protocol::Tcp, IpVersion::V4, &locality())
}

/// Endpoints 1, 2, … with what `facts` say of them.
fn endpoints(facts: &[&str]) -> Endpoints {
    let one = |(number, facts): (usize, &&str)| {
        let has = |word| facts.split(' ').any(|fact| fact == word);
        let conditions = json!({
            "ready": !has("unready") && !has("ending") && !has("dead"),
            "serving": !has("unready") && !has("dead"),
            "terminating": has("ending") || has("dead"),
        });
        let hints = |kind: &str| -> Vec<Value> {
            let names = facts.split(' ').filter_map(|fact| fact.strip_prefix(kind));
            names.map(|name| json!({"name": name})).collect()
        };
        json!({
            "addresses": [format!("10.0.0.{}", number + 1)], "conditions": conditions,
            "nodeName": if has("local") { "here" } else { "there" },
            "hints": {"forNodes": hints("node="), "forZones": hints("zone=")},
        })
    };
    collected(&[slice(facts.iter().enumerate().map(one).collect())])
}

fn numbers(target: &Target) -> String {
    match target {
        Target::Refuse => "refuse".to_owned(),
        Target::Drop => "drop".to_owned(),
        Target::Endpoints(endpoints) => {
            let last = |endpoint: &SocketAddr| {
                endpoint
                    .ip()
                    .to_string()
                    .rsplit('.')
                    .next()
                    .map(str::to_owned)
            };
            endpoints
                .iter()
                .filter_map(last)
                .collect::<Vec<_>>()
                .join(" ")
        }
    }
}

#[test]
fn policies_choose_as_kube_proxy_does() {
    let table: [(&[&str], &str, &str); 14] = [
        // endpoints, for policy Cluster, for policy Local
        (&[], "refuse", "refuse"),
        (&["", "local"], "1 2", "2"),
        (&["", ""], "1 2", "drop"),
        (&["unready", "unready local"], "refuse", "refuse"),
        (&["unready local", ""], "2", "drop"),
        (&["ending local", "ending"], "1 2", "1"),
        (&["ending local", ""], "2", "1"),
        (&["ending local", "local"], "2", "2"),
        (&["dead local", "dead"], "refuse", "refuse"),
        (&["zone=a", "zone=b"], "1", "drop"),
        (&["zone=b local", "zone=b"], "1 2", "1"),
        (&["zone=a", ""], "1 2", "drop"),
        (&["zone=a", "zone=a node=here", "zone=b"], "1 2", "drop"),
        (
            &["zone=a node=there", "zone=b node=here", "unready"],
            "2",
            "drop",
        ),
    ];
    for (facts, expected_cluster, expected_local) in table {
        let endpoints = endpoints(facts);
        assert_eq!(numbers(&cluster(&endpoints)), expected_cluster, "{facts:?}");
        assert_eq!(numbers(&local(&endpoints)), expected_local, "{facts:?}");
    }
}

#[test]
fn addresses_that_only_the_node_may_reach_are_ignored() {
    let addresses = [
        "127.0.0.1",
        "169.254.169.254",
        "0.0.0.0",
        "224.0.0.1",
        "255.255.255.255",
        "fd00::1",
        "x",
        "10.0.0.1",
    ];
    let endpoints = addresses
        .iter()
        .map(|address| json!({"addresses": [address]}))
        .collect();
    assert_eq!(collected(&[slice(endpoints)]).len(), 1);
    for bad in ["::1", "fe80::1", "::ffff:127.0.0.1", "::", "ff02::1"] {
        assert!(!may_serve(&bad.parse().expect("an address")), "{bad}");
    }
}

#[test]
fn an_endpoint_in_two_slices_is_one() {
    let state =
        |ready: bool| slice(json!([{"addresses": ["10.0.0.1"], "conditions": {"ready": ready}}]));
    for slices in [[state(true), state(false)], [state(false), state(true)]] {
        let endpoints = collected(&slices);
        assert_eq!(endpoints.len(), 1);
        assert!(endpoints.values().all(|state| state.ready));
    }
}

#[test]
fn ports_are_found_by_name_and_protocol() {
    let slices = [slice(json!([{"addresses": ["10.0.0.1"]}]))];
    let count = |name, protocol, ipv6: bool| {
        collect(
            &slices,
            name,
            protocol,
            IpVersion::BOTH[usize::from(ipv6)],
            &locality(),
        )
        .len()
    };
    assert_eq!(count("http", Protocol::Tcp, false), 1);
    assert_eq!(count("dns", Protocol::Udp, false), 1);
    assert_eq!(count("dns", Protocol::Tcp, false), 0);
    assert_eq!(count("", Protocol::Tcp, false), 0);
    assert_eq!(count("http", Protocol::Tcp, true), 0);
}
