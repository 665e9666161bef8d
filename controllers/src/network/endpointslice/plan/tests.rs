use super::*;
use crate::network::backends::fixtures::{pod, service};
use crate::network::slices::{is_managed_by, service_key};

/// A node by name: `n1` is in zone `a`, `n2` in `b`, and so on.
fn node(name: &str) -> Option<Arc<Node>> {
    let number = name.strip_prefix('n')?.parse::<u8>().ok()?;
    let mut node = Node::default();
    node.metadata.labels = Some(
        [(
            nodes::ZONE.to_owned(),
            char::from(b'a' + number - 1).to_string(),
        )]
        .into(),
    );
    Some(Arc::new(node))
}

fn plan_all(
    service: &Service,
    pods: &[Arc<Pod>],
    slices: &[Arc<EndpointSlice>],
    zones: Option<&Zones>,
) -> Plan {
    plan(&View {
        service,
        pods,
        slices,
        node: &node,
        zones,
        limit: 3,
        triggered: None,
    })
}

fn changes(service: &Service, pods: &[Arc<Pod>], slices: &[Arc<EndpointSlice>]) -> Changes {
    plan_all(service, pods, slices, None).changes
}

/// The slices after changes were carried out.
fn carry_out(changes: Changes, before: &[Arc<EndpointSlice>]) -> Vec<Arc<EndpointSlice>> {
    let name = |slice: &EndpointSlice| slice.metadata.name.clone();
    let updated = |slice: &Arc<EndpointSlice>| {
        changes
            .update
            .iter()
            .find(|one| name(one) == name(slice))
            .cloned()
            .map_or(slice.clone(), Arc::new)
    };
    let is_deleted =
        |slice: &Arc<EndpointSlice>| changes.delete.iter().any(|one| name(one) == name(slice));
    let mut after: Vec<_> = before
        .iter()
        .filter(|slice| !is_deleted(slice))
        .map(updated)
        .collect();
    for mut slice in changes.create.clone() {
        slice.metadata.name = Some(format!("web-{}", after.len()));
        after.push(Arc::new(slice));
    }
    after
}

fn sizes(slices: &[Arc<EndpointSlice>]) -> Vec<usize> {
    slices
        .iter()
        .map(|slice| slice.endpoints.as_ref().map_or(0, Vec::len))
        .collect()
}

/// How many slices are made, written and deleted.
fn writes(changes: &Changes) -> (usize, usize, usize) {
    (
        changes.create.len(),
        changes.update.len(),
        changes.delete.len(),
    )
}

fn named(count: usize) -> Vec<Arc<Pod>> {
    (0..count)
        .map(|number| pod(&format!("pod-{number}"), 80, true))
        .collect()
}

#[test]
fn a_pod_becomes_an_endpoint() {
    let changes = changes(&service(), &[pod("one", 8080, true)], &[]);
    let [slice] = changes.create.as_slice() else {
        panic!("not one slice: {changes:?}")
    };
    assert_eq!(slice.metadata.generate_name.as_deref(), Some("web-"));
    assert_eq!(service_key(slice).as_deref(), Some("default/web"));
    assert!(is_managed_by(slice, MANAGER));
    let port = &slice.ports.as_ref().expect("ports")[0];
    assert_eq!(
        (port.name.as_deref(), port.port, port.protocol.as_deref()),
        (Some(""), Some(8080), Some("TCP"))
    );
    let endpoint = &slice.endpoints.as_ref().expect("endpoints")[0];
    assert_eq!(endpoint.addresses, ["10.244.0.3"]);
    assert_eq!(endpoint.node_name.as_deref(), Some("n1"));
    assert_eq!(endpoint.zone.as_deref(), Some("a"));
    let conditions = endpoint.conditions.as_ref().expect("conditions");
    assert_eq!(
        (conditions.ready, conditions.serving, conditions.terminating),
        (Some(true), Some(true), Some(false))
    );
}

#[test]
fn conditions_of_pods() {
    let mut leaving = pod("leaving", 80, true).as_ref().clone();
    leaving.metadata.deletion_timestamp = Some(meta::time(jiff::Timestamp::UNIX_EPOCH));
    let mut publishing = service();
    publishing
        .spec
        .as_mut()
        .expect("a spec")
        .publish_not_ready_addresses = Some(true);
    // service, pod -> ready, serving, terminating
    let cases = [
        (service(), pod("unready", 80, false), (false, false, false)),
        (service(), Arc::new(leaving.clone()), (false, true, true)),
        (
            publishing.clone(),
            pod("unready", 80, false),
            (true, false, false),
        ),
        (publishing, Arc::new(leaving), (true, true, true)),
    ];
    for (service, pod, expected) in cases {
        let changes = changes(&service, &[pod], &[]);
        let conditions = changes.create[0].endpoints.as_ref().expect("endpoints")[0]
            .conditions
            .clone()
            .expect("conditions");
        let told = (conditions.ready, conditions.serving, conditions.terminating);
        assert_eq!(told, (Some(expected.0), Some(expected.1), Some(expected.2)));
    }
}

#[test]
fn slices_fill_and_empty_with_few_writes() {
    let pods = named(7);
    let slices = carry_out(changes(&service(), &pods, &[]), &[]);
    assert_eq!(sizes(&slices), [3, 3, 1]);
    // Nothing changed: nothing is written.
    assert_eq!(changes(&service(), &pods, &slices), Changes::default());
    // One more: the slice with room takes it.
    assert_eq!(writes(&changes(&service(), &named(8), &slices)), (0, 1, 0));
    // One becomes unready: one slice is written.
    let mut changed = pods.clone();
    changed[0] = pod("pod-0", 80, false);
    assert_eq!(writes(&changes(&service(), &changed, &slices)), (0, 1, 0));
    // All go: one empty slice stays, which says that there is nothing.
    let slices = carry_out(changes(&service(), &[], &slices), &slices);
    assert_eq!(sizes(&slices), [0]);
    assert_eq!(changes(&service(), &[], &slices), Changes::default());
    // It is written anew when there is something.
    let some = changes(&service(), &pods[..1], &slices);
    assert_eq!(writes(&some), (0, 1, 0));
    assert_eq!(sizes(&carry_out(some, &slices)), [1]);
}

#[test]
fn endpoints_fill_what_is_written_anyway_then_one_slice_with_room_then_new_ones() {
    let slices = carry_out(changes(&service(), &named(7), &[]), &[]);
    // (pods that go, pods that come) -> sizes
    let cases: [(&[usize], usize, &[usize]); 4] = [
        (&[], 2, &[3, 3, 3]),
        // Not all fit into the slice with room, so it stays as it is.
        (&[], 3, &[3, 3, 1, 3]),
        (&[0], 1, &[3, 3, 1]),
        (&[0, 1], 5, &[3, 3, 1, 3]),
    ];
    for (gone, new, expected) in cases {
        let mut pods = named(7 + new);
        for index in gone.iter().rev() {
            pods.remove(*index);
        }
        let after = carry_out(changes(&service(), &pods, &slices), &slices);
        assert_eq!(sizes(&after), expected, "{gone:?} {new}");
    }
}

#[test]
fn labels_are_the_services() {
    let with = |name: &str| {
        let mut service = service();
        service.metadata.labels = Some([(name.to_owned(), "x".to_owned())].into());
        service
    };
    let slices = carry_out(changes(&with("tier"), &named(1), &[]), &[]);
    assert_eq!(meta::label(&slices[0].metadata, "tier"), Some("x"));
    let slices = carry_out(changes(&with("team"), &named(1), &slices), &slices);
    assert_eq!(
        (
            meta::label(&slices[0].metadata, "tier"),
            meta::label(&slices[0].metadata, "team")
        ),
        (None, Some("x"))
    );
}

#[test]
fn pods_with_other_ports_have_their_own_slice() {
    let changes = changes(
        &service(),
        &[pod("old", 80, true), pod("newer", 8080, true)],
        &[],
    );
    assert_eq!(changes.create.len(), 2);
}

#[test]
fn what_is_no_endpoint_is_left_out() {
    let mut addressless = pod("addressless", 80, true).as_ref().clone();
    addressless.status.as_mut().expect("a status").pod_ips = None;
    let mut ended = pod("ended", 80, false).as_ref().clone();
    ended.status.as_mut().expect("a status").phase = Some("Failed".into());
    let mut homeless = pod("homeless", 80, true).as_ref().clone();
    homeless.spec.as_mut().expect("a spec").node_name = Some("elsewhere".into());
    let pods = [addressless, ended, homeless].map(Arc::new);
    let plan = plan_all(&service(), &pods, &[], None);
    assert_eq!(plan.changes.create[0].endpoints, Some(vec![]));
    assert_eq!(plan.homeless.as_deref(), Some("homeless"));
}

#[test]
fn headless_services_are_labelled_and_hostnames_kept() {
    let mut headless = service();
    headless.spec.as_mut().expect("a spec").cluster_ip = Some("None".into());
    let mut named = pod("db-0", 80, true).as_ref().clone();
    let spec = named.spec.as_mut().expect("a spec");
    spec.hostname = Some("db-0".into());
    spec.subdomain = Some("web".into());
    let changes = changes(&headless, &[Arc::new(named)], &[]);
    let slice = &changes.create[0];
    assert_eq!(meta::label(&slice.metadata, HEADLESS), Some(""));
    assert_eq!(
        slice.endpoints.as_ref().expect("endpoints")[0]
            .hostname
            .as_deref(),
        Some("db-0")
    );
}

#[test]
fn slices_of_an_earlier_service_go() {
    let mut slices = carry_out(changes(&service(), &named(1), &[]), &[]);
    let mut later = service();
    later.metadata.uid = Some("another".into());
    let changes = changes(&later, &named(1), &slices);
    assert_eq!(writes(&changes), (1, 0, 1));
    slices.clear();
}

/// For which zones and nodes each endpoint is, in order.
fn hints(slices: &[Arc<EndpointSlice>]) -> Vec<String> {
    let endpoints = slices
        .iter()
        .flat_map(|slice| slice.endpoints.iter().flatten());
    let hint = |endpoint: &Endpoint| {
        let Some(hints) = &endpoint.hints else {
            return "-".to_owned();
        };
        let zones = hints
            .for_zones
            .iter()
            .flatten()
            .map(|zone| zone.name.clone());
        zones
            .chain(
                hints
                    .for_nodes
                    .iter()
                    .flatten()
                    .map(|node| node.name.clone()),
            )
            .collect::<Vec<_>>()
            .join(" ")
    };
    endpoints.map(hint).collect()
}

fn on(name: &str, node: &str, ready: bool) -> Arc<Pod> {
    let mut pod = pod(name, 80, ready).as_ref().clone();
    pod.spec.as_mut().expect("a spec").node_name = Some(node.into());
    Arc::new(pod)
}

#[test]
fn traffic_distribution_becomes_hints() {
    let pods = [
        on("1", "n1", true),
        on("2", "n2", true),
        on("3", "n2", false),
    ];
    let mut slices = Vec::new();
    let cases: [(Option<&str>, &[&str]); 5] = [
        (Some("PreferClose"), &["a", "b", "-"]),
        (Some("PreferSameNode"), &["a n1", "b n2", "-"]),
        (Some("PreferSameZone"), &["a", "b", "-"]),
        (Some("Elsewhere"), &["-", "-", "-"]),
        (None, &["-", "-", "-"]),
    ];
    for (distribution, expected) in cases {
        let mut service = service();
        service.spec.as_mut().expect("a spec").traffic_distribution =
            distribution.map(str::to_owned);
        slices = carry_out(changes(&service, &pods, &slices), &slices);
        assert_eq!(hints(&slices), expected, "{distribution:?}");
        assert_eq!(
            changes(&service, &pods, &slices),
            Changes::default(),
            "{distribution:?}"
        );
    }
}

#[test]
fn topology_mode_shares_endpoints_among_the_zones() {
    let mut service = service();
    service.metadata.annotations =
        Some([("service.kubernetes.io/topology-mode".into(), "Auto".into())].into());
    let node = |zone: &str, cpu: &str| super::super::topology::tests::node(zone, cpu, true);
    let zones = Zones::of(&[node("a", "2"), node("b", "2")]).expect("two zones");
    // All are in zone a; half of them are for b.
    let pods: Vec<_> = (0..4)
        .map(|number| on(&number.to_string(), "n1", true))
        .collect();
    let plan = plan_all(&service, &pods, &[], Some(&zones));
    assert_eq!(plan.topology, [(Family::V4, Ok(()))]);
    let slices = carry_out(plan.changes, &[]);
    let mut told = hints(&slices);
    told.sort();
    assert_eq!(told, ["a", "a", "b", "b"]);
    assert_eq!(
        plan_all(&service, &pods, &slices, Some(&zones)).changes,
        Changes::default()
    );
    // One endpoint cannot be in two zones: there are no hints, and the reason is told.
    let plan = plan_all(&service, &pods[..1], &slices, Some(&zones));
    let why = "Insufficient number of endpoints (1 endpoints, 2 zones)";
    assert_eq!(plan.topology, [(Family::V4, Err(why.to_owned()))]);
    assert_eq!(hints(&carry_out(plan.changes, &slices)), ["-"]);
}
