use serde_json::{Value, json};

use super::*;

fn node() -> Node {
    Node {
        locality: Locality {
            node: "here".to_owned(),
            zone: String::new(),
        },
        addresses: vec![
            [172, 30, 0, 2].into(),
            "fd00:30::2".parse().expect("an address"),
        ],
        dns: vec![[10, 96, 0, 10].into()],
        ..Node::default()
    }
}

/// A Service with `spec` over the usual one, and two endpoints: the first on this node.
fn planned(spec: Value, status: Value) -> Plan {
    let mut whole = json!({
        "type": "ClusterIP", "clusterIP": "10.96.0.1", "clusterIPs": ["10.96.0.1"],
        "ports": [{"name": "http", "port": 80, "nodePort": 30080}],
    });
    for (key, value) in spec.as_object().expect("an object") {
        whole[key] = value.clone();
    }
    let service = json!({"metadata": {"name": "web", "namespace": "default"}, "spec": whole, "status": status});
    let service: Service = serde_json::from_value(service).expect("a Service");
    let slice: EndpointSlice = serde_json::from_value(json!({
        "addressType": "IPv4", "metadata": {}, "ports": [{"name": "http", "port": 8080}],
        "endpoints": [
            {"addresses": ["10.244.0.5"], "nodeName": "here"},
            {"addresses": ["10.244.1.5"], "nodeName": "there"},
        ],
    }))
    .expect("an EndpointSlice");
    let of_ipv6 = json!({"addressType": "IPv6", "ports": [{"name": "http", "port": 8080}],
        "endpoints": [{"addresses": ["fd00:244:0:1::5"], "nodeName": "there"}]});
    // As with kube-proxy, it counts nowhere.
    let headless = json!({"addressType": "IPv4", "metadata": {"labels": {HEADLESS: ""}},
        "ports": [{"name": "http", "port": 8080}], "endpoints": [{"addresses": ["10.244.0.99"], "nodeName": "here"}]});
    let [of_ipv6, headless] =
        [of_ipv6, headless].map(|slice| serde_json::from_value(slice).expect("an EndpointSlice"));
    plan(&service, &[&slice, &of_ipv6, &headless], &node())
}

/// Each route in a line: where, what for all, what for those from outside.
fn told(plan: &Plan) -> Vec<String> {
    let target = |target: &Target| match target {
        Target::Endpoints(endpoints) => endpoints
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(","),
        other => format!("{other:?}"),
    };
    let line = |(frontend, route): (&Frontend, &Route)| {
        let outside = route
            .outside
            .as_ref()
            .map(|outside| format!(" outside {}", target(outside)))
            .unwrap_or_default();
        format!("{} {}{outside}", frontend.socket(), target(&route.target))
    };
    plan.routes.iter().map(line).collect()
}

const BOTH: &str = "10.244.0.5:8080,10.244.1.5:8080";

#[test]
fn every_address_of_a_service_has_its_route() {
    let balancer = json!({"loadBalancer": {"ingress": [
        {"ip": "192.0.2.7"}, {"ip": "192.0.2.8", "ipMode": "Proxy"}, {"hostname": "example.org"},
    ]}});
    let plan = planned(
        json!({"type": "LoadBalancer", "externalIPs": ["192.0.2.1"]}),
        balancer,
    );
    let expected = [
        "10.96.0.1:80",
        "172.30.0.2:30080",
        "192.0.2.1:80",
        "192.0.2.7:80",
    ];
    assert_eq!(
        told(&plan),
        expected.map(|frontend| format!("{frontend} {BOTH}"))
    );
    assert_eq!(plan.health_check, None);
    let of_cluster = plan
        .routes
        .iter()
        .filter(|(_, route)| route.cluster_ip)
        .map(|(frontend, _)| frontend.address);
    assert_eq!(
        of_cluster.collect::<Vec<_>>(),
        [IpAddr::from([10, 96, 0, 1])]
    );
}

#[test]
fn traffic_policies_hold_where_they_apply() {
    let local = json!({"externalTrafficPolicy": "Local", "type": "LoadBalancer", "healthCheckNodePort": 31000});
    let plan = planned(local, json!({}));
    let external = format!("172.30.0.2:30080 {BOTH} outside 10.244.0.5:8080");
    assert_eq!(told(&plan), [format!("10.96.0.1:80 {BOTH}"), external]);
    assert_eq!(
        plan.health_check,
        Some(HealthCheck {
            port: 31000,
            endpoints: [(IpVersion::V4, 1)].into()
        })
    );

    let plan = planned(json!({"internalTrafficPolicy": "Local"}), json!({}));
    assert_eq!(
        told(&plan),
        [
            "10.96.0.1:80 10.244.0.5:8080".to_owned(),
            format!("172.30.0.2:30080 {BOTH}")
        ]
    );
}

#[test]
fn a_service_has_addresses_in_the_families_of_its_cluster_ips_alone() {
    let with = |cluster_ips: Value| {
        let spec = json!({"type": "LoadBalancer", "clusterIPs": cluster_ips, "externalIPs": ["192.0.2.1", "fd01::1"]});
        told(&planned(
            spec,
            json!({"loadBalancer": {"ingress": [{"ip": "fd01::7"}]}}),
        ))
    };
    let four = ["10.96.0.1:80", "172.30.0.2:30080", "192.0.2.1:80"]
        .map(|frontend| format!("{frontend} {BOTH}"));
    let six = [
        "[fd00:30::2]:30080",
        "[fd00:96::1]:80",
        "[fd01::1]:80",
        "[fd01::7]:80",
    ]
    .map(|frontend| format!("{frontend} [fd00:244:0:1::5]:8080"));
    assert_eq!(with(json!(["10.96.0.1"])), four);
    assert_eq!(with(json!(["fd00:96::1"])), six);
    assert_eq!(
        with(json!(["fd00:96::1", "10.96.0.1"])),
        [&four[..], &six].concat()
    );
}

#[test]
fn a_health_check_counts_the_endpoints_of_the_family_by_which_it_comes() {
    let counts = |cluster_ips: Value| {
        let spec = json!({"type": "LoadBalancer", "clusterIPs": cluster_ips,
            "externalTrafficPolicy": "Local", "healthCheckNodePort": 31000});
        let check = planned(spec, json!({}))
            .health_check
            .expect("a health check");
        ["::ffff:172.30.0.2", "fd00:30::2"]
            .map(|own| check.endpoints_at(own.parse().expect("an address")))
    };
    assert_eq!(counts(json!(["10.96.0.1", "fd00:96::1"])), [1, 0]);
    assert_eq!(counts(json!(["10.96.0.1"])), [1, 1]);
}

#[test]
fn services_without_rules() {
    let none: [Value; 5] = [
        json!({"type": "ExternalName", "clusterIP": "", "clusterIPs": []}),
        json!({"clusterIP": "None", "clusterIPs": ["None"]}),
        json!({"clusterIP": "10.96.0.10", "clusterIPs": ["10.96.0.10"]}),
        json!({"ports": []}),
        json!({"ports": [{"port": 70000}, {"port": 80, "protocol": "ICMP"}, {"port": -1}]}),
    ];
    for spec in none {
        assert_eq!(planned(spec.clone(), json!({})), Plan::default(), "{spec}");
    }
}

#[test]
fn a_port_without_endpoints_is_refused() {
    let plan = planned(json!({"ports": [{"name": "other", "port": 81}]}), json!({}));
    assert_eq!(told(&plan), ["10.96.0.1:81 Refuse"]);
}

#[test]
fn clients_stay_for_the_time_that_is_asked_for() {
    let affinity = |spec| {
        planned(spec, json!({}))
            .routes
            .values()
            .next()
            .expect("a route")
            .affinity
    };
    assert_eq!(affinity(json!({})), None);
    assert_eq!(
        affinity(json!({"sessionAffinity": "ClientIP"})),
        Some(10800)
    );
    let config = json!({"clientIP": {"timeoutSeconds": 10}});
    assert_eq!(
        affinity(json!({"sessionAffinity": "ClientIP", "sessionAffinityConfig": config})),
        Some(10)
    );
}

#[test]
fn source_ranges_come_from_the_annotation_unless_the_spec_has_some() {
    for (listed, expected) in [
        (json!([]), "10.0.0.0/8 198.51.100.0/24"),
        (json!(["10.1.0.0/16"]), "10.1.0.0/16"),
    ] {
        let service = json!({"metadata": {"annotations": {SOURCE_RANGES: "10.0.0.0/8, 198.51.100.0/24"}},
            "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.1", "ports": [{"port": 80}], "loadBalancerSourceRanges": listed},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}]}}});
        let plan = plan(
            &serde_json::from_value(service).expect("a Service"),
            &[],
            &node(),
        );
        let sources = plan
            .routes
            .values()
            .flat_map(|route| route.sources.iter().flatten());
        assert_eq!(
            sources
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(" "),
            expected
        );
    }
}

#[test]
fn source_ranges_guard_the_balancers_address_only() {
    let status = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}]}});
    let guarded = |ranges: Value| {
        let plan = planned(
            json!({"type": "LoadBalancer", "loadBalancerSourceRanges": ranges}),
            status.clone(),
        );
        let sources = |route: &Route| route.sources.clone();
        let routes: Vec<_> = plan.routes.values().map(sources).collect();
        assert_eq!(routes[..2], [None, None]);
        routes[2].as_ref().map(|ranges| {
            ranges
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(" ")
        })
    };
    assert_eq!(guarded(json!([])), None);
    assert_eq!(
        guarded(json!(["10.1.0.0/16", " 10.0.0.0/8 "])),
        Some("10.0.0.0/8".to_owned())
    );
    assert_eq!(guarded(json!(["fd00::/8"])), None);
    assert_eq!(
        guarded(json!(["172.30.0.0/16"])),
        Some("172.30.0.0/16 192.0.2.7/32".to_owned())
    );
}

#[test]
fn selected_addresses_have_the_node_ports_and_only_this_nodes_load_balancers() {
    let selected = Some(vec![[127, 0, 0, 1].into(), [192, 0, 2, 7].into()]);
    let node = Node { selected, ..node() };
    let frontends = |balancer: &str| {
        let spec = json!({"type": "LoadBalancer", "clusterIP": "10.96.0.1", "ports": [{"port": 80, "nodePort": 30080}]});
        let service =
            json!({"spec": spec, "status": {"loadBalancer": {"ingress": [{"ip": balancer}]}}});
        let plan = plan(
            &serde_json::from_value(service).expect("a Service"),
            &[],
            &node,
        );
        Vec::from_iter(plan.routes.keys().map(|it| it.socket().to_string())).join(" ")
    };
    assert_eq!(
        frontends("172.30.0.2"),
        "10.96.0.1:80 127.0.0.1:80 127.0.0.1:30080 172.30.0.2:80 192.0.2.7:80 192.0.2.7:30080"
    );
    assert_eq!(
        frontends("172.30.0.3"),
        "10.96.0.1:80 127.0.0.1:30080 172.30.0.3:80 192.0.2.7:30080"
    );
}
