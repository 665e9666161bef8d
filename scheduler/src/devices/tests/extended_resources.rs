use super::*;

const GPU: &str = "gpu.io/gpu";

/// The node a has four GPUs of a DRA driver, and the node b one of a device plugin.
fn mixed() -> ClusterState {
    let mut cluster = cluster();
    Arc::make_mut(cluster.devices.classes.get_mut("gpu").expect("a class"))
        .spec
        .get_or_insert_default()
        .extended_resource_name = Some(GPU.into());
    publish(&mut cluster, "a", gpus(&[0; 4]));
    let mut node = json!(testing::node("b", "4", json!({}), json!({})));
    node["status"]["allocatable"][GPU] = "1".into();
    cluster.set_node(serde_json::from_value(node).expect("a node"));
    cluster
}

fn container(name: &str, count: u8) -> Value {
    json!({"name": name, "resources": {"requests": {"cpu": "1m", GPU: count.to_string()}}})
}

fn waiting(cluster: &ClusterState, name: &str, spec: Value) -> PodInfo {
    let mut cached = crate::cluster::Pod::clone(&pod(name, spec).pod);
    cached.slim();
    PodInfo::new(Arc::new(cached)).with_classes(&cluster.devices)
}

fn asking(cluster: &ClusterState, name: &str, count: u8) -> PodInfo {
    waiting(
        cluster,
        name,
        json!({"containers": [container("main", count)]}),
    )
}

#[test]
fn a_claim_is_created_only_where_no_device_plugin_has_the_resource() {
    let cluster = mixed();
    let claims = |node| {
        plan(&cluster, &asking(&cluster, "one", 1), node)
            .expect("a plan")
            .allocations
            .len()
    };
    assert_eq!([claims("a"), claims("b")], [1, 0]);
    let fits = |node| {
        crate::filters::local(
            &asking(&cluster, "two", 2),
            cluster.node(node).expect("a node"),
        )
        .is_ok()
    };
    assert_eq!([fits("a"), fits("b")], [true, false]);
    assert_eq!(
        plan(&cluster, &asking(&cluster, "five", 5), "a")
            .err()
            .as_deref(),
        Some(NONE)
    );
}

#[test]
fn init_containers_borrow_the_devices_of_later_containers() {
    let cluster = mixed();
    let mut init = [
        container("sidecar", 1),
        container("small", 2),
        container("large", 3),
    ];
    init[0]["restartPolicy"] = "Always".into();
    let pod = waiting(
        &cluster,
        "p",
        json!({"initContainers": init, "containers": [container("main", 1)]}),
    );
    let plan = plan(&cluster, &pod, "a").expect("four devices are enough");
    let mappings = plan.extended.expect("a status").request_mappings;
    let shown: Vec<_> = mappings
        .iter()
        .map(|one| format!("{}={}", one.container_name, one.request_name))
        .collect();
    let shown = shown
        .join(" ")
        .replace("container-", "")
        .replace("-request-1", "");
    assert_eq!(shown, "sidecar=0 main=3 small=3 large=3 small=2 large=2");
}

#[test]
fn devices_are_taken_before_their_claim_exists_and_the_next_attempt_uses_that_claim() {
    let mut cluster = mixed();
    let (pod, rival) = (asking(&cluster, "pod", 1), asking(&cluster, "rival", 4));
    let (claim, allocation) = plan(&cluster, &pod, "a")
        .expect("a plan")
        .allocations
        .remove(0);
    cluster.devices.assume(&claim, allocation.clone());
    assert!(cluster.devices.written(&claim, Write::Refused) && plan(&cluster, &rival, "a").is_ok());

    cluster.devices.assume(&claim, allocation.clone());
    assert!(
        !cluster
            .devices
            .written(&claim, Write::InDoubtUntil(Instant::now()))
    );
    let mut created = ResourceClaim::clone(&claim);
    created.metadata.uid = Some("new".into());
    show(&mut cluster, created.clone());
    assert!(plan(&cluster, &rival, "a").is_err() && is_about_to_get_claims(&cluster, &pod));

    created.status = serde_json::from_value(json!({"allocation": allocation})).expect("a status");
    show(&mut cluster, created.clone());
    let again = plan(&cluster, &pod, "a").expect("a plan");
    assert!(
        again.allocations.is_empty() && again.reservations.len() == 1 && again.extended.is_some()
    );
    assert_eq!(
        plan(&cluster, &pod, "b").err().as_deref(),
        Some(NOT_AVAILABLE)
    );
    let mut successor = asking(&cluster, "pod", 1);
    successor.is_successor = true;
    assert!(plan(&cluster, &successor, "b").is_ok());

    created.metadata.owner_references = None;
    show(&mut cluster, created);
    assert!(plan(&cluster, &pod, "a").is_err_and(|why| why.contains("Pod is not owner")));
}

#[test]
fn the_newest_class_provides_a_resource_and_each_provides_its_own_name() {
    let mut cluster = mixed();
    for name in ["z", "y"] {
        let class = json!({"metadata": {"creationTimestamp": "2026-01-01T00:00:00Z"}, "spec": {"extendedResourceName": GPU}});
        cluster
            .devices
            .classes
            .insert(name.into(), serde_json::from_value(class).expect("a class"));
    }
    let resources = [
        GPU,
        "deviceclass.resource.kubernetes.io/z",
        "deviceclass.resource.kubernetes.io/x",
    ];
    assert_eq!(
        json!(resources.map(|resource| cluster.devices.class_for(resource))),
        json!(["y", "z", null])
    );
}
