//! The configuration file, and what `up` checks before it changes anything.

use std::fs;

use keelson_harness::{
    Fleet, Network, Result, Scenario, Shape, catching, eventually, on_a_machine_of_its_own,
    program, run,
};
use serde_json::{Value, json};

use super::{World, life_cycle};

pub const SCENARIOS: [Scenario<World>; 2] = [
    Scenario::apart("configuration", configuration),
    Scenario::apart("chosen-ranges", chosen_ranges),
];

const CONFIG: &str = "\u{feff}# Edited on Windows.\r\nnode-name: blue\r\n\r\nnode-labels:\r\n  rack: a\r\n\
    node-taints: [tried=well:PreferNoSchedule]\r\nnodeagent:\r\n  config: kubelet.yaml\r\n";

fn configuration() -> Result<()> {
    on_a_machine_of_its_own(|| {
        let mut world = World::of(Shape {
            nodes: 1,
            members: 1,
            network: Network::Host,
        })?;
        let story = |world: &mut World| {
            beside_a_network_in_the_default_range(world)?;
            changes(world)?;
            manifests(world)?;
            life_cycle::purge(world)
        };
        catching(|| story(&mut world))
            .map_err(|error| format!("{error}\n{}", world.report()).into())
    })
}

/// A machine that joins takes the cluster's ranges, unless it uses them itself.
fn chosen_ranges() -> Result<()> {
    let fleet = Fleet::new()?;
    let (first, second) = (fleet.machine("alpha")?, fleet.machine("beta")?);
    first.start(
        "up --node-name=alpha --cluster-cidr=10.200.0.0/16 --node-cidr-mask-size=26 --service-cidr=10.201.0.0/20 \
         --service-node-port-range=8000-8000",
    )?;
    second.shell("ip route add blackhole 10.200.9.0/24")?;
    let refused = second
        .join(&first, "server")
        .err()
        .map(|error| error.to_string())
        .unwrap_or_default();
    assert!(
        refused.contains("10.200.0.0/16, overlaps this machine's network 10.200.9.0/24"),
        "{refused}"
    );
    second.shell("ip route delete blackhole 10.200.9.0/24")?;

    let invitation = first.invitation("server")?;
    let words: Vec<&str> = invitation.split_whitespace().collect();
    let [.., server, _, token] = words[..] else {
        return Err(invitation.into());
    };
    fs::write(
        second.cluster.configuration().join("config.yaml"),
        format!("server: {server}\ntoken: {token}\nnode-name: b\n"),
    )?;
    second.start("join")?;
    assert_eq!(
        second
            .kubectl("get node b --output=jsonpath={.spec.podCIDR}")?
            .trim(),
        "10.200.0.64/26"
    );
    assert!(
        second
            .kubectl("create service nodeport web --tcp=80 --output=json")?
            .contains(r#""nodePort": 8000"#)
    );
    eventually("the API is reached at its Service", || {
        second.kubectl("get nodes --server=https://10.201.0.1")
    })
    .map(drop)
}

fn write(world: &World, file: &str, text: &str) -> Result<()> {
    fs::create_dir_all(world.cluster.configuration().join("config.yaml.d"))?;
    Ok(fs::write(world.cluster.configuration().join(file), text)?)
}

fn kubelet_file(world: &World, value: &str) -> Result<()> {
    write(
        world,
        "kubelet.yaml",
        &format!(
            "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n{value}\n"
        ),
    )
}

fn keelson(world: &World, words: &str) -> Result<String> {
    let words: Vec<String> = words.split(' ').map(str::to_owned).collect();
    Ok(world.cluster.keelson(&words[0], &words[1..])?.stdout)
}

fn refused(world: &World, words: &str, parts: &[&str]) {
    let said = keelson(world, words)
        .err()
        .map(|error| error.to_string())
        .unwrap_or_default();
    assert!(
        parts.iter().all(|part| said.contains(part)),
        "{words} is refused with {parts:?}: {said}"
    );
}

fn beside_a_network_in_the_default_range(world: &World) -> Result<()> {
    assert!(
        run(
            "ip",
            &["address", "add", "10.96.40.20/24", "dev", "eth0"],
            None
        )?
        .succeeded()
    );
    refused(
        world,
        "up --network=host --service-cidr=10.96.0.0/16",
        &["10.96.0.0/16", "10.96.40.0/24"],
    );
    assert!(!world.cluster.configuration().join("cluster.json").exists());
    write(world, "config.yaml", CONFIG)?;
    kubelet_file(world, "maxPods: 40")?;
    world.cluster.up(world.shape, &world.flags())?;

    let kubectl = world.kubectl()?;
    assert_eq!(
        kubectl.get("service kubernetes")?["spec"]["clusterIP"],
        "10.43.0.1"
    );
    eventually(
        "the API server is reached and trusted at its Service",
        || kubectl.run("get nodes --server=https://10.43.0.1"),
    )?;
    let node = kubectl.get("node blue")?;
    let labels = &node["metadata"]["labels"];
    assert_eq!(
        [
            &labels["rack"],
            &labels["node-role.kubernetes.io/control-plane"]
        ],
        ["a", ""]
    );
    assert!(
        node["spec"]["taints"].to_string().contains("tried"),
        "{}",
        node["spec"]
    );
    assert!(
        keelson(world, "config")?
            .lines()
            .any(|line| line.starts_with("node-labels.rack") && line.ends_with("config.yaml:5"))
    );
    keelson(world, "doctor").map(drop)
}

fn changes(world: &World) -> Result<()> {
    let kubectl = world.kubectl()?;
    let has_pods = |pods: &str| {
        eventually("the node's capacity", || {
            match kubectl.get("node blue")?["status"]["capacity"]["pods"].take() {
                found if found == pods => Ok(()),
                other => Err(other.to_string().into()),
            }
        })
    };
    has_pods("40")?;
    let server = world.cluster.pid_of("apiserver")?;
    kubelet_file(world, "maxPods: 60")?;
    write(
        world,
        "config.yaml.d/a.yaml",
        "node-labels: {rack: null}\nnode-taints: []\n",
    )?;
    keelson(world, "up")?;
    has_pods("60")?;
    assert_eq!(
        world.cluster.pid_of("apiserver")?,
        server,
        "only what a change concerns is restarted"
    );
    let node = kubectl.get("node blue")?;
    assert!(
        node["metadata"]["labels"]["rack"].is_null() && !node["spec"].to_string().contains("tried"),
        "{node}"
    );

    write(world, "config.yaml.d/b.yaml", "\nnode-lables: {}\n")?;
    refused(world, "up", &["b.yaml:2", "did you mean node-labels?"]);
    write(
        world,
        "config.yaml.d/b.yaml",
        "scheduler:\n  leader-elct: false\n",
    )?;
    refused(world, "up", &["b.yaml:2", "--leader-elect"]);
    write(world, "config.yaml.d/b.yaml", "")?;
    kubelet_file(world, "maxPods: 70\nsystemReserved: {memory: 1GB}")?;
    refused(
        world,
        "up",
        &[
            "nodeagent-blue does not come up",
            "1GB",
            "previous settings are in force",
        ],
    );
    assert_eq!(
        serde_json::from_str::<Value>(&keelson(world, "status --output=json")?)?["problems"],
        json!([])
    );
    has_pods("60")?;
    kubelet_file(world, "maxPods: 70")?;
    keelson(world, "up")?;
    has_pods("70")?;

    let scheduler = world.cluster.pid_of("scheduler")?;
    keelson(world, "restart scheduler")?;
    assert_ne!(world.cluster.pid_of("scheduler")?, scheduler);
    assert!(keelson(world, "logs nodeagent")?.contains("1GB"));
    Ok(())
}

fn manifests(world: &World) -> Result<()> {
    let (kubectl, directory) = (
        world.kubectl()?,
        world.cluster.root().join("var/lib/keelson/manifests"),
    );
    let map = |name: &str| {
        format!(
            "---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}}}\ndata: {{a: b}}\n"
        )
    };
    kubectl.run("create configmap earlier")?;
    fs::write(directory.join("a.yaml"), map("earlier") + &map("new"))?;
    fs::write(directory.join("b.yaml"), "kind: [")?;
    let root = world.cluster.root().display().to_string();
    eventually("status names the broken manifest", || {
        match run(program("keelson")?, &["status", "--root", &root], None)? {
            output if output.code == 1 && output.stderr.contains("b.yaml:1") => Ok(()),
            other => Err(format!("{other:?}").into()),
        }
    })?;
    assert_eq!(kubectl.get("configmap new")?["data"], json!({ "a": "b" }));

    // As the supervisor of another server would. The Node of that name has to exist.
    kubectl.feed(
        "create --filename=-",
        r#"{"apiVersion":"v1","kind":"Node","metadata":{"name":"other"}}"#,
    )?;
    let apply = "apply --server-side --force-conflicts --field-manager=keelson-manifests-other --filename=-";
    kubectl.feed(apply, &map("earlier").replace("a: b", "a: c"))?;
    fs::write(directory.join("b.yaml"), "")?;
    eventually("status names the manifest that disagrees", || {
        match run(program("keelson")?, &["status", "--root", &root], None)? {
            output
                if output
                    .stderr
                    .contains("on other gives ConfigMap earlier another .data.a") =>
            {
                Ok(())
            }
            other => Err(format!("{other:?}").into()),
        }
    })?;
    assert_eq!(
        kubectl.get("configmap earlier")?["data"],
        json!({ "a": "c" })
    );
    let namespace = "{apiVersion: v1, kind: Namespace, metadata: {name: of-a-manifest}}\n";
    fs::write(
        directory.join("a.yaml"),
        namespace.to_owned() + &map("earlier") + &map("new"),
    )?;
    kubectl.run("wait configmap/earlier --for=jsonpath={.data.a}=b --timeout=60s")?;
    kubectl.run("delete node other")?;

    ["a.yaml", "b.yaml"]
        .iter()
        .try_for_each(|file| fs::remove_file(directory.join(file)))?;
    kubectl.run("wait configmap/new --for=delete --timeout=60s")?;
    assert_eq!(
        kubectl.get("configmap earlier")?["data"],
        json!({ "a": "b" }),
        "what was there before stays"
    );
    let state = world.cluster.root().join("var/lib/keelson/manifests.json");
    eventually(
        "the namespace is no manifest's any more",
        || match fs::read_to_string(&state)? {
            text if text.contains("of-a-manifest") => Err(text.into()),
            _ => Ok(()),
        },
    )?;
    assert_eq!(
        kubectl.run("get namespace of-a-manifest --output=jsonpath={.status.phase}")?,
        "Active"
    );
    Ok(())
}
