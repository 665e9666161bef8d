//! A pod reaches a Service on another node by its name, whatever happens to the network between
//! them.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use keelson_harness::{Kubectl, Network, Result, Scenario, Shape, catching, eventually, run};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::asking::{Asker, nodes};
use super::explain::report;
use super::services::{service, text};
use super::{World, life_cycle};

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::apart("between-nodes", between_nodes)];

fn between_nodes() -> Result<()> {
    let mut world = World::of(Shape {
        nodes: 2,
        members: 1,
        network: Network::Namespaces,
    })?;
    life_cycle::up(&mut world)?;
    catching(|| story(&world)).map_err(|error| format!("{error}\n{}", world.report()).into())
}

fn story(world: &World) -> Result<()> {
    let kubectl = world.namespace("between")?;
    let pair = Pair { world, kubectl };
    pair.start("client", "node-1")?;
    pair.start("server", "node-2")?;
    pair.kubectl.run("expose pod server --port=80")?;
    pair.after_a_policy()?;
    pair.ip(1, "route flush proto 75")?;
    pair.is_served()?;
    pair.without_api_server_and_agent()?;
    pair.through_a_tunnel_on_request()?;
    pair.through_a_tunnel()?;
    pair.with_another_subnet()?;
    pair.beside_bad_input()
}

struct Pair<'a> {
    world: &'a World,
    kubectl: Kubectl,
}

impl Pair<'_> {
    fn start(&self, name: &str, node: &str) -> Result<()> {
        let (image, location) = (
            self.world.image("peer:1")?,
            json!({ "spec": { "nodeName": node } }),
        );
        self.kubectl.run(&format!(
            "run {name} --image={image} --overrides={location}"
        ))?;
        self.kubectl
            .run(&format!(
                "wait --for=condition=Ready pod/{name} --timeout=120s"
            ))
            .map(drop)
    }

    fn is_served(&self) -> Result<()> {
        let server = BTreeSet::from(["server".to_owned()]);
        self.world.served_by(
            &Asker::Pod(&self.kubectl, "client"),
            "tcp",
            "server:80",
            &server,
        )
    }

    fn on_node(&self, node: u8, command: &str) -> Result<String> {
        let words = format!("--net={} {command}", self.world.cluster.network(node)?);
        let output = run("nsenter", &words.split(' ').collect::<Vec<_>>(), None)?;
        if output.succeeded() {
            Ok(output.stdout)
        } else {
            Err(format!("{command}: {output:?}").into())
        }
    }

    fn ip(&self, node: u8, words: &str) -> Result<String> {
        self.on_node(node, &format!("ip {words}"))
    }

    fn addresses_of(&self, service: &str) -> Result<String> {
        self.on_node(
            1,
            &format!("dig @10.96.0.10 +short {service}.between.svc.cluster.local"),
        )
    }

    /// The client's node has accepted what the server's node dropped, and still knows that when the
    /// policy is gone.
    fn after_a_policy(&self) -> Result<()> {
        let policy = json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": { "name": "closed" },
            "spec": { "podSelector": { "matchLabels": { "run": "server" } }, "ingress": [{ "ports": [{ "port": 1 }] }] },
        });
        self.kubectl
            .feed("create --filename=-", &policy.to_string())?;
        self.kubectl.run("delete pod server --now")?;
        self.start("server", "node-2")?;
        let address = text(&self.kubectl.get("pod server")?, "/status/podIP")?;
        assert!(
            self.kubectl
                .run(&format!("exec client -- timeout 1 nc {address} 80"))
                .is_err()
        );
        assert_eq!(
            report(self.world, "why -n between pod/client", None)?["causes"][0]["reason"],
            "IngressDenied"
        );
        self.kubectl.run("delete networkpolicy closed")?;
        eventually("no flow is left", || {
            let all = report(self.world, "network flows -n between", None)?;
            (all["flows"] == json!([]))
                .then_some(())
                .ok_or_else(|| all.to_string().into())
        })?;
        self.is_served()?;
        assert_eq!(
            report(self.world, "why -n between pod/client", None)?["causes"],
            json!([])
        );
        assert_eq!(
            report(self.world, "network flows -n between", None)?["flows"][0]["dropped"],
            false
        );
        Ok(())
    }

    fn without_api_server_and_agent(&self) -> Result<()> {
        let address = text(&self.kubectl.get("service server")?, "/spec/clusterIP")?;
        let signal = |process, signal| -> Result<()> {
            Ok(kill(
                Pid::from_raw(self.world.cluster.pid_of(process)?),
                signal,
            )?)
        };
        signal("apiserver", Signal::SIGSTOP)?;
        signal("nodeagent-node-1", Signal::SIGKILL)?;
        let found = self.addresses_of("server");
        let responses = self
            .world
            .ask(&Asker::Node(1), "tcp", &format!("{address}:80"), 1);
        signal("apiserver", Signal::SIGCONT)?;
        assert_eq!(
            (found?.trim(), responses?[0].who.as_str()),
            (address.as_str(), "server")
        );
        self.is_served()
    }

    fn until_way(&self, node: u8, device: &str) -> Result<()> {
        eventually(&format!("the way to the other node is {device}"), || {
            let routes = self.ip(node, "route show proto 75")?;
            routes
                .contains(device)
                .then_some(())
                .ok_or_else(|| routes.into())
        })
    }

    /// One node's label counts for both ends.
    fn through_a_tunnel_on_request(&self) -> Result<()> {
        for (label, device) in [
            ("keelson.dev/tunnel=always", "keelson-vxlan"),
            ("keelson.dev/tunnel-", "eth0"),
        ] {
            self.kubectl.run(&format!("label node node-2 {label}"))?;
            (1..=2).try_for_each(|node| self.until_way(node, device))?;
            self.is_served()?;
        }
        Ok(())
    }

    /// With addresses that have no network around them, the nodes share no link.
    fn through_a_tunnel(&self) -> Result<()> {
        let gateway = self.world.cluster.gateway()?;
        for (node, address) in (1..).zip(nodes(&self.kubectl)?) {
            self.ip(node, &format!("address add {address}/32 dev eth0"))?;
            self.ip(
                node,
                &format!(
                    "route add 172.29.{}.0/24 dev eth0 metric 1",
                    self.world.cluster.slot()?
                ),
            )?;
            self.ip(node, &format!("address delete {address}/24 dev eth0"))?;
            self.ip(node, &format!("route replace default via {gateway}"))?;
            self.until_way(node, "keelson-vxlan")?;
        }
        self.is_served()
    }

    fn with_another_subnet(&self) -> Result<()> {
        let subnet = || text(&self.kubectl.get("node node-2")?, "/spec/podCIDR");
        let before = subnet()?;
        self.kubectl.run("delete pod server --now")?;
        self.kubectl.run("delete node node-2")?;
        let after = eventually("the node is back", subnet)?;
        assert_ne!(after, before);
        self.kubectl
            .run("wait --for=condition=Ready node/node-2 --timeout=60s")?;
        self.start("server", "node-2")?;
        eventually("the pod is in the new subnet", || {
            let address = text(&self.kubectl.get("pod server")?, "/status/podIP")?;
            address
                .starts_with(after.trim_end_matches("0/24"))
                .then_some(())
                .ok_or_else(|| address.into())
        })?;
        let mtu = eventually("the pod's MTU", || {
            self.kubectl
                .run("exec server -- cat /sys/class/net/eth0/mtu")
        })?;
        assert_eq!(mtu.trim(), "1450", "a new pod leaves room for the tunnel");
        self.is_served()
    }

    fn beside_bad_input(&self) -> Result<()> {
        let refused = self
            .kubectl
            .refused("expose pod server --name=far --port=70000", None)?;
        assert!(refused.contains("must be between 1 and 65535"), "{refused}");
        for (address, why) in [
            ([127, 0, 0, 1], "loopback range"),
            ([169, 254, 1, 1], "link-local range"),
        ] {
            let slice = slice("nobody", [address.into()].into_iter()).to_string();
            let refused = self.kubectl.refused("create --filename=-", Some(&slice))?;
            assert!(refused.contains(why), "{refused}");
        }
        for (name, address) in [("crowd", ""), ("headless", "None")] {
            service(
                &self.kubectl,
                name,
                &json!({ "clusterIP": address, "ports": [{ "port": 80 }] }),
            )?;
            for first in (u32::from(Ipv4Addr::new(10, 244, 128, 0))..)
                .step_by(1000)
                .take(10)
            {
                let slice = slice(name, (first..first + 1000).map(Ipv4Addr::from));
                self.kubectl.api.call(
                    "POST",
                    "/apis/discovery.k8s.io/v1/namespaces/between/endpointslices",
                    Some(&slice),
                )?;
            }
        }
        eventually(
            "the last of 10,000 endpoints is in force, and a name has all that fit a packet",
            || {
                let is_in_force = self
                    .on_node(1, "nft list table ip keelson-services")?
                    .contains("10.244.167.15 ");
                let found = self.addresses_of("headless")?.lines().count();
                (is_in_force && found > 4000)
                    .then_some(())
                    .ok_or_else(|| format!("{is_in_force}, {found}").into())
            },
        )?;
        self.is_served()
    }
}

fn slice(service: &str, addresses: impl Iterator<Item = Ipv4Addr>) -> Value {
    let endpoints: Vec<Value> = addresses
        .map(|address| json!({ "addresses": [address] }))
        .collect();
    json!({ "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": { "generateName": service, "labels": { "kubernetes.io/service-name": service } },
        "ports": [{ "name": "", "port": 80 }], "endpoints": endpoints })
}
