//! What `deploy/up` makes without options: one node, which is the machine itself, in the machine's
//! own network.

use keelson_harness::{
    Collector, Network, Result, Scenario, Shape, catching, eventually, on_a_machine_of_its_own,
    program, run,
};
use serde_json::{Value, json};

use super::{World, add_ons, in_cluster, life_cycle, names, pods, readme, services};

pub const SCENARIOS: [Scenario<World>; 1] =
    [Scenario::apart("one-node-that-is-the-machine", one_node)];

const ONE_NODE: Shape = Shape {
    nodes: 1,
    members: 1,
    network: Network::Host,
};

/// The whole walk on one node behind a firewall, and the machine's network afterwards as it was
/// before.
fn one_node() -> Result<()> {
    on_a_machine_of_its_own(|| {
        let mut world = World::of(ONE_NODE)?;
        world.collector = Some(Collector::start()?);
        catching(|| story(&mut world))
            .map_err(|error| format!("{error}\n{}", world.report()).into())
    })
}

/// What ufw does to a machine: nobody may come in who was not asked, and nothing is forwarded.
const FIREWALL: [&str; 4] = [
    "-A INPUT -i lo -j ACCEPT",
    "-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
    "-P INPUT DROP",
    "-P FORWARD DROP",
];

fn story(world: &mut World) -> Result<()> {
    for rule in FIREWALL {
        let output = run("iptables-nft", &rule.split(' ').collect::<Vec<_>>(), None)?;
        assert!(output.succeeded(), "{rule}: {}", output.stderr);
    }
    let before = network()?;
    configure(world)?;
    life_cycle::up(world)?;
    configured(world)?;
    readme::commands(world)?;
    names::services(world)?;
    services::following(world)?;
    in_cluster::python(world)?;
    add_ons::standard_paths(world)?;
    host_changes(world)?;
    super::saved_ruleset::is_replaced(world)?;
    exported(world)?;
    life_cycle::down_and_up_again(world)?;
    life_cycle::purge(world)?;
    assert_eq!(network()?, before);
    Ok(())
}

/// A configuration file for each component.
fn configure(world: &mut World) -> Result<()> {
    let root = world.cluster.root().to_owned();
    let tokens = root.join("tokens.csv");
    std::fs::write(&tokens, "from-a-file,somebody,1,system:masters\n")?;
    let files = [
        ("raftstore", "log-format: json\n".to_owned()),
        (
            "apiserver",
            format!(
                "token-auth-file: {}\nmax-requests-inflight: 300\n",
                tokens.display()
            ),
        ),
        (
            "controllers",
            "node-cidr-mask-size: 25\nconcurrent-gc-syncs: 10\n".to_owned(),
        ),
        (
            "scheduler",
            "leader-elect-resource-name: another-scheduler\n".to_owned(),
        ),
        (
            "nodeagent",
            "kind: KubeletConfiguration\napiVersion: kubelet.config.k8s.io/v1beta1\nmaxPods: 42\n\
             registerWithTaints:\n- {key: tried, value: well, effect: PreferNoSchedule}\n"
                .to_owned(),
        ),
    ];
    for (component, text) in files {
        let file = root.join(format!("{component}.yaml"));
        std::fs::write(&file, text)?;
        world
            .own_flags
            .push(format!("{component}=--config={}", file.display()));
    }
    Ok(())
}

/// Each component heeds its file.
fn configured(world: &World) -> Result<()> {
    let kubectl = world.kubectl()?;
    let node = kubectl.get("node node-1")?;
    assert_eq!(
        (
            &node["status"]["capacity"]["pods"],
            &node["spec"]["taints"][0]["key"]
        ),
        (&json!("42"), &json!("tried"))
    );
    assert!(
        node["spec"]["podCIDR"]
            .as_str()
            .is_some_and(|range| range.ends_with("/25")),
        "{}",
        node["spec"]
    );
    eventually("the scheduler's Lease has another name", || {
        kubectl.run("get leases another-scheduler --namespace=kube-system")
    })?;
    let address = kubectl.run("config view --output=jsonpath={.clusters[0].cluster.server}")?;
    kubectl.run(&format!(
        "get nodes --kubeconfig=/dev/null --server={address} --token=from-a-file --certificate-authority={}",
        world.cluster.configuration().join("pki/ca.crt").display()
    ))?;
    let log = std::fs::read_to_string(
        world
            .cluster
            .root()
            .join("var/log/keelson/raftstore-member-1.log"),
    )?;
    let line = log.lines().next().unwrap_or_default();
    assert!(serde_json::from_str::<Value>(line).is_ok(), "{line}");
    Ok(())
}

/// What is done to the machine under a running node is put right, or named with what to type.
fn host_changes(world: &World) -> Result<()> {
    let shell = |script: &str| -> Result<String> {
        let output = run("sh", &["-ec", script], None)?;
        if output.succeeded() {
            Ok(output.stdout)
        } else {
            Err(format!("{script}: {}", output.stderr).into())
        }
    };
    let root = world.cluster.root().display().to_string();
    let says = |command: &str, text: &str, expected: bool| {
        eventually(
            &format!("whether {command} says {text:?} is {expected}"),
            || {
                let words: Vec<&str> = command.split(' ').chain(["--root", &root]).collect();
                let output = run(program("keelson")?, &words, None)?;
                let said = output.stdout + &output.stderr;
                if said.contains(text) == expected {
                    Ok(())
                } else {
                    Err(said.into())
                }
            },
        )
    };
    let kubectl = world.namespace("host-changes")?;
    eventually("a pod is created", || {
        kubectl.run(&format!("run web --image={}", world.image("nginx:1")?))
    })?;
    kubectl.run("wait --for=condition=Ready pod/web --timeout=120s")?;

    // The firewall keeps a pod from a port of its own node, until the command is typed that `why`
    // and `doctor` name.
    let container = json!({ "name": "main", "image": world.image("busybox:1")?, "command": ["httpd", "-f", "-p", "9100"],
        "ports": [{ "containerPort": 9100 }] });
    let spec = json!({ "hostNetwork": true, "terminationGracePeriodSeconds": 0, "containers": [container] });
    pods::create(&kubectl, "exporter", spec)?;
    kubectl.run("label pod exporter exports=metrics")?;
    kubectl.run("expose pod exporter --port=9100")?;
    let why = "why --namespace=host-changes --from=web --to=exporter:9100";
    let rule = "INPUT -s 10.244.0.0/16 -p tcp --dport 9100 -j ACCEPT";
    let opening = format!("iptables-nft -I {rule}");
    [why, "doctor"]
        .iter()
        .try_for_each(|command| says(command, &opening, true))?;
    shell(&opening)?;
    [why, "doctor"]
        .iter()
        .try_for_each(|command| says(command, "--dport", false))?;
    says(&format!("{why} --try"), "came about", true)?;
    shell(&format!("iptables-nft -D {rule}"))?;
    kubectl.run("delete pod,service exporter --wait=false")?;

    shell(
        "echo 0 >/proc/sys/net/ipv4/ip_forward
        nft 'add table inet later; add chain inet later in { type filter hook input priority 0; }
            add rule inet later in iif lo accept; add rule inet later in ct state established accept; add rule inet later in reject'",
    )?;
    eventually("the machine forwards again", || {
        shell("grep 1 /proc/sys/net/ipv4/ip_forward")
    })?;
    says("doctor", "PASS DNS from a pod", true)?;
    says("doctor", "PASS API from a pod", true)?;
    shell("nft insert rule inet later in udp dport 53 drop")?;
    says("doctor", "WARN DNS from a pod", true)?;

    shell(
        "nft 'delete table inet later; add table inet firewalld; add chain inet firewalld c; add rule inet firewalld c accept'",
    )?;
    for command in [
        "status",
        "doctor",
        "why",
        "why --namespace=host-changes pod/web",
    ] {
        says(command, "--add-source=10.244.0.0/16", true)?;
    }
    shell("nft delete table inet firewalld")?;
    says("why", "firewalld", false)?;
    kubectl.run("delete pod web --wait=false").map(drop)
}

/// One trace reaches the OTLP collector from every process that had a hand in a deployment.
fn exported(world: &World) -> Result<()> {
    let kubectl = world.namespace("exported")?;
    kubectl.run(&format!(
        "create deployment traced --image={}",
        world.image("nginx:1")?
    ))?;
    kubectl.run("rollout status deployment/traced --timeout=180s")?;
    let deployment = kubectl.get("deployment traced")?;
    assert!(
        !deployment.to_string().contains("traceparent"),
        "clients see nothing of it: {deployment}"
    );
    let words = [
        "deployment/traced".to_owned(),
        "--namespace=exported".to_owned(),
    ];
    let trace = &eventually("the deployment has a trace", || {
        let timeline = world.cluster.keelson("trace", &words)?.stdout;
        Ok(timeline
            .split_whitespace()
            .nth(2)
            .ok_or("no trace is named")?
            .to_owned())
    })?;
    let collector = world
        .collector
        .as_ref()
        .ok_or("the scenario has a collector")?;
    eventually("every process exports its spans of the trace", || {
        let services = collector.services(trace);
        for process in [
            "apiserver",
            "controllers",
            "nodeagent",
            "raftstore",
            "scheduler",
        ] {
            if !services.contains(process) {
                return Err(format!("no span of {process}; spans of {services:?}").into());
            }
        }
        Ok(())
    })?;
    kubectl
        .run("delete deployment traced --wait=false")
        .map(drop)
}

/// The machine's links, addresses and routes, and its packet filter.
fn network() -> Result<Vec<String>> {
    let seen =
        |program: &str, words: &[&str]| -> Result<String> { Ok(run(program, words, None)?.stdout) };
    Ok(vec![
        seen("ip", &["-o", "link"])?,
        seen("ip", &["-o", "-4", "addr"])?,
        seen("ip", &["route"])?,
        seen("nft", &["--stateless", "list", "ruleset"])?,
    ])
}
