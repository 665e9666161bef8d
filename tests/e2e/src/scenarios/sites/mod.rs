//! The encrypted network, and workers behind NAT. The wire stands for the internet, and somebody
//! records it.

mod cut_off;
mod defaults;
mod encryption;
mod nat;
mod reboot;

use std::path::PathBuf;

use keelson_harness::{
    Background, Fleet, Machine, Result, Scenario, WIRE_MAC, busybox, eventually,
};
use serde_json::{Value, json};

use super::World;
use super::machines::{IMAGE, create, get, on_machines, on_the_wire};

pub const SCENARIOS: [Scenario<World>; 6] = [
    Scenario::apart("network-is-encrypted", || {
        on_machines(["node-1", "worker"], encryption::story)
    }),
    Scenario::apart("new-clusters-encrypt", || {
        on_machines(["node-1", "worker"], defaults::of_a_new_cluster)
    })
    .slow(),
    Scenario::apart("upgraded-clusters-encrypt", || {
        on_machines(["node-1", "worker"], defaults::of_an_upgraded_cluster)
    })
    .slow(),
    Scenario::apart("sites-behind-nat", || {
        on_machines(["node-1", "home", "attic", "branch", "private"], nat::story)
    })
    .slow(),
    Scenario::apart("a-site-is-cut-off", || {
        on_machines(["node-1", "home", "attic"], cut_off::story)
    })
    .slow(),
    Scenario::apart("a-site-boots-offline", || {
        on_machines(["node-1", "home", "attic"], reboot::story)
    })
    .slow(),
];

/// Every request and every response has it.
pub(super) const WORD: &str = "a-planted-word";
/// Every pod serves so many bytes, which fill many packets.
const PAGE_BYTES: usize = 100_000;
pub(super) const DUAL_STACK: &str = "--cluster-cidr=10.244.0.0/16,fd00:10:244::/48";

/// Records what the machines send to each other. Clients at the wire's own end are left out.
pub(super) struct Capture {
    file: PathBuf,
    _tcpdump: Background,
}

impl Capture {
    pub fn start(fleet: &Fleet, server: &Machine) -> Result<Capture> {
        let file = server.cluster.root().join("wire.pcap");
        let between_machines = format!("not ether host {WIRE_MAC} or udp port 9");
        let words = [
            "-Z",
            "root",
            "-U",
            "-B",
            "32768",
            "-i",
            "wire",
            "-w",
            &file.to_string_lossy(),
            &between_machines,
        ];
        let tcpdump = fleet.on_the_wire(|| Background::start("tcpdump", &words))?;
        tcpdump.until("listening on")?;
        Ok(Capture {
            file,
            _tcpdump: tcpdump,
        })
    }

    /// Sends a marker, and waits for it, so that all earlier packets are in the file.
    pub fn has_the_word(self, fleet: &Fleet, server: &Machine) -> Result<bool> {
        let has =
            |word: &str| on_the_wire(fleet, &format!("grep -aq {word} {}", self.file.display()));
        eventually("the capture is complete", || {
            on_the_wire(fleet, &datagram("the-last-word", &server.address, ""))?;
            has("the-last-word")
        })?;
        Ok(has(WORD).is_ok())
    }
}

/// Returns a line of shell that sends a word to the discard port, from any `source`.
fn datagram(word: &str, destination: &str, source: &str) -> String {
    format!(
        "python3 -c \"from socket import *; s = socket(type=SOCK_DGRAM); s.setsockopt(SOL_IP, IP_TRANSPARENT, 1); \
         s.bind(('{source}', 0)); s.sendto(b'{word}', ('{destination}', 9))\""
    )
}

/// It gives each connection a random port, and lets none in.
pub(super) fn router(fleet: &Fleet, name: &str) -> Result<Machine> {
    let router = fleet.machine(name)?;
    router.shell(
        "ip link add lan up type bridge; ip address add 192.168.1.1/24 dev lan; echo 1 >/proc/sys/net/ipv4/ip_forward
         nft 'add table ip nat { chain out { type nat hook postrouting priority srcnat; oifname eth0 masquerade fully-random; };
         chain in { type filter hook prerouting priority 0; iifname eth0 ct state new drop; }; }'",
    )?;
    Ok(router)
}

pub(super) fn filter(machine: &Machine, hook: &str, rules: &str) -> Result<String> {
    machine.shell(&format!(
        "nft 'add table inet test {{ chain test {{ type filter hook {hook} priority 0; {rules}; }}; }}'"
    ))
}

fn push_image(server: &Machine) -> Result<String> {
    let file = server.cluster.root().join("image.tar");
    std::fs::write(&file, busybox()?.as_docker_saves_it(IMAGE)?)?;
    server.keelson("images", &["push", &file.to_string_lossy()])
}

fn web_server(name: &str, node: &str) -> Value {
    let script = format!(
        "yes {WORD} | head -c {PAGE_BYTES} >/tmp/index.html; echo {WORD}; exec httpd -f -p 8080 -h /tmp"
    );
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "labels": { "app": name } }, "spec": {
        "nodeSelector": { "kubernetes.io/hostname": node }, "terminationGracePeriodSeconds": 1,
        "containers": [{ "name": "web", "image": IMAGE, "command": ["sh", "-c", script] }] } })
}

/// Starts the pods, each with a Service of its name.
fn start(server: &Machine, pods: &[Value]) -> Result<String> {
    for pod in pods {
        create(server, pod)?;
        let spec = json!({ "type": "NodePort", "selector": pod["metadata"]["labels"], "ports": [{ "port": 8080 }] });
        create(
            server,
            &json!({ "apiVersion": "v1", "kind": "Service", "metadata": pod["metadata"], "spec": spec }),
        )?;
    }
    server.kubectl("wait --for=condition=Ready pods --all --timeout=120s")
}

fn field(server: &Machine, object: &str, pointer: &str) -> Result<String> {
    let value = get(server, object)?
        .pointer(pointer)
        .ok_or_else(|| format!("{object} has no {pointer}"))?
        .clone();
    Ok(value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned))
}

/// Returns the addresses and ports of a pod: that of its Service, and its own in both families.
fn targets(server: &Machine, pod: &str) -> Result<[String; 3]> {
    let own = |index| {
        field(
            server,
            &format!("pod {pod}"),
            &format!("/status/podIPs/{index}/ip"),
        )
    };
    Ok([
        format!("{pod}:8080"),
        format!("{}:8080", own(0)?),
        format!("[{}]:8080", own(1)?),
    ])
}

fn node_port(server: &Machine, node: &str, service: &str) -> Result<String> {
    let address = field(
        server,
        &format!("node {node}"),
        "/status/addresses/0/address",
    )?;
    Ok(format!(
        "{address}:{}",
        field(
            server,
            &format!("service {service}"),
            "/spec/ports/0/nodePort"
        )?
    ))
}

fn in_pod(server: &Machine, pod: &str, script: &str) -> Result<String> {
    let output = server.within(|| {
        server
            .cluster
            .kubectl()?
            .attempt_words(&["exec", pod, "--", "sh", "-c", script], None)
    })?;
    if output.succeeded() {
        Ok(output.stdout)
    } else {
        Err(format!("{script}: {}", output.stderr).into())
    }
}

fn download(target: &str) -> String {
    format!(
        "test $(timeout 10 busybox wget -Y off -qO- \"http://{target}/?{WORD}\" | wc -c) = {PAGE_BYTES}"
    )
}

/// Waits until the pod has got the whole page from each target.
fn reaches(server: &Machine, pod: &str, targets: &[String]) -> Result<()> {
    let reach = |target: &String| {
        eventually(&format!("{pod} reaches {target}"), || {
            in_pod(server, pod, &download(target))
        })
    };
    targets
        .iter()
        .try_for_each(|target| reach(target).map(drop))
}

/// Waits until `keelson status` finds no problem, and shows these words for the path to the peer.
fn shows_path(machine: &Machine, peer: &str, words: &str) -> Result<()> {
    eventually(
        &format!("the path from {} to {peer} is {words}", machine.name),
        || {
            let status = machine.keelson("status", &[])?;
            let is_shown = status
                .lines()
                .any(|line| line.starts_with(peer) && line.contains(words));
            if is_shown { Ok(()) } else { Err(status.into()) }
        },
    )
}
