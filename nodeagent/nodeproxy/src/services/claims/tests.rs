use keelson_host_claims::record::stamp;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::services::planner;

const NODE: &str = "192.0.2.1";
const OUTSIDE: &str = "198.51.100.1";

/// What an edit makes of a Service.
#[derive(Clone, Debug, Default)]
struct Edit {
    is_balancer: bool,
    port: u16,
    external: Vec<&'static str>,
    /// Even a tenant who may write the status takes nothing by it.
    assigned: Vec<&'static str>,
    is_foreign: bool,
}

/// Services as the API server stores them, and a proxy that follows them.
#[derive(Default)]
struct Cluster {
    services: BTreeMap<ObjectKey, Value>,
    claims: Claims,
    seconds: i64,
}

fn wanted(service: &Value) -> Wanted {
    let service: Service = serde_json::from_value(service.clone()).expect("a Service");
    let node = planner::Node {
        addresses: vec![NODE.parse().expect("an address")],
        ..Default::default()
    };
    let plan = planner::plan(&service, &[], &node);
    Wanted::of(
        &service,
        plan,
        &Pools::default(),
        &node.addresses.into_iter().collect(),
    )
}

fn served(claims: &Claims) -> BTreeMap<Frontend, ObjectKey> {
    let routes = claims.routes().filter(|(_, route)| !route.cluster_ip);
    routes
        .map(|(frontend, _)| (*frontend, claims.owner(frontend).expect("an owner").clone()))
        .collect()
}

impl Cluster {
    /// Returns the frontends that the proxy writes anew.
    fn write(&mut self, key: &ObjectKey, edit: Option<Edit>) -> Vec<Frontend> {
        self.seconds += 1;
        let (old, now) = (
            self.services.remove(key),
            k8s_openapi::jiff::Timestamp::from_second(self.seconds).expect("a time"),
        );
        let Some(edit) = edit else {
            return self.claims.set(key, Wanted::default());
        };
        let created = old.as_ref().map_or(json!(now.to_string()), |old| {
            old["metadata"]["creationTimestamp"].clone()
        });
        let labels = edit
            .is_foreign
            .then(|| json!({ "service.kubernetes.io/service-proxy-name": "other" }));
        let assigned: Vec<Value> = edit.assigned.iter().map(|ip| json!({ "ip": ip })).collect();
        let mut service = json!({ "apiVersion": "v1", "kind": "Service",
            "metadata": { "creationTimestamp": created, "labels": labels },
            "spec": { "type": if edit.is_balancer { "LoadBalancer" } else { "ClusterIP" }, "externalIPs": edit.external,
                "clusterIPs": ["10.96.0.7"], "ports": [{ "port": edit.port }] },
            "status": { "loadBalancer": { "ingress": assigned } } });
        stamp(&mut service, old.as_ref(), now);
        let changed = self.claims.set(key, wanted(&service));
        self.services.insert(key.clone(), service);
        changed
    }
}

#[test]
fn what_was_allocated_wins_and_then_the_earlier_claim() {
    let (mut cluster, [old, young]) = (
        Cluster::default(),
        ["a", "b"].map(|it| ObjectKey::new(it, "web")),
    );
    let frontend = Frontend {
        address: NODE.parse().expect("an address"),
        protocol: Protocol::Tcp,
        port: 30080,
    };
    let balancer = Edit {
        is_balancer: true,
        port: 30080,
        ..Edit::default()
    };
    cluster.write(
        &old,
        Some(Edit {
            port: 1,
            ..Edit::default()
        }),
    );
    cluster.write(
        &young,
        Some(Edit {
            assigned: vec![NODE],
            ..balancer.clone()
        }),
    );
    cluster.write(
        &old,
        Some(Edit {
            port: 30080,
            external: vec![NODE],
            ..Edit::default()
        }),
    );
    assert_eq!(served(&cluster.claims), [(frontend, young.clone())].into());
    assert!(cluster.claims.lost(&old).any(|lost| *lost == frontend));

    // The node is not ready for a while.
    assert_eq!(cluster.write(&young, Some(balancer.clone())), [frontend]);
    assert_eq!(served(&cluster.claims), [].into());
    cluster.write(
        &young,
        Some(Edit {
            assigned: vec![NODE],
            ..balancer
        }),
    );
    assert_eq!(served(&cluster.claims), [(frontend, young.clone())].into());
    assert!(cluster.write(&young, None).contains(&frontend));
    assert_eq!(served(&cluster.claims), [(frontend, old)].into());

    let node_port = json!({ "spec": { "clusterIP": "10.96.0.8", "ports": [{ "port": 80, "nodePort": 30080 }] },
        "metadata": { "creationTimestamp": "2026-01-01T00:00:00Z" } });
    cluster.claims.set(&young, wanted(&node_port));
    assert_eq!(served(&cluster.claims), [(frontend, young)].into());
}

fn edits() -> impl Strategy<Value = Vec<(&'static str, &'static str, Option<Edit>)>> {
    let addresses = || prop::sample::subsequence(vec![NODE, OUTSIDE], 0..=2);
    let edit = (
        any::<bool>(),
        80..82_u16,
        addresses(),
        addresses(),
        prop::bool::weighted(0.2),
    )
        .prop_map(|(is_balancer, port, external, assigned, is_foreign)| Edit {
            is_balancer,
            port,
            external,
            assigned,
            is_foreign,
        });
    let (namespace, name) = (
        prop::sample::select(&["a", "b", "c"][..]),
        prop::sample::select(&["x", "y"][..]),
    );
    prop::collection::vec((namespace, name, prop::option::weighted(0.9, edit)), 1..30)
}

proptest! {
    #[test]
    fn no_edit_takes_an_address_from_another_namespace_and_a_restart_changes_nothing(edits in edits()) {
        let mut cluster = Cluster::default();
        for (namespace, name, edit) in edits {
            let before = served(&cluster.claims);
            let changed = cluster.write(&ObjectKey::new(namespace, name), edit);
            let after = served(&cluster.claims);
            for (frontend, owner) in before.iter().filter(|(_, owner)| *owner.namespace != *namespace) {
                prop_assert_eq!(after.get(frontend), Some(owner));
            }
            let mut moved = before.keys().chain(after.keys()).filter(|it| before.get(it) != after.get(it));
            prop_assert!(moved.all(|frontend| changed.contains(frontend)));
            let mut restarted = Claims::default();
            for (key, service) in cluster.services.iter().rev() {
                restarted.set(key, wanted(service));
            }
            prop_assert_eq!(served(&restarted), after);
        }
    }
}
