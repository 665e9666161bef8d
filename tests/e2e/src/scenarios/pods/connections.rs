//! Connections from the API server into a pod: what outlives them, and where they lead.

use keelson_harness::{Message, Result, Scenario, eventually, websocket};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use super::{create, idle, ready, shell};
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 2] = [
    Scenario::beside(
        "pods-commands-outlive-their-clients",
        commands_outlive_clients,
    ),
    Scenario::alone("pods-are-proxied-at-their-address", proxied),
];

fn commands_outlive_clients(world: &World) -> Result<()> {
    let kubectl = world.namespace("outliving")?;
    create(&kubectl, "a", idle(world)?)?;
    ready(&kubectl, "pod/a")?;
    let start_and_close = |script: &str, flags: &str, input: Vec<u8>| {
        let script: String = script.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let query = format!("stdin=1&stdout=1{flags}&command=sh&command=-c&command={script}");
        let words = [
            Message::binary([vec![0], input].concat()),
            Message::Close(None),
        ];
        websocket(
            &kubectl.api,
            &format!("/api/v1/namespaces/outliving/pods/a/exec?{query}"),
            "v4.channel.k8s.io",
            &words,
        )
    };
    // As Ansible copies a file: this protocol has no other way to end the input.
    start_and_close(
        "cat >/tmp/part; mv /tmp/part /tmp/file",
        "",
        vec![b'x'; 3 << 20],
    )?;
    // Each writes more than a pipe holds, after its client has gone.
    let late =
        |name| format!("until [ -e /tmp/go ]; do sleep .1; done; seq 100000 && touch /tmp/{name}");
    start_and_close(&late("plain"), "", Vec::new())?;
    start_and_close(&late("terminal"), "&tty=1", Vec::new())?;
    shell(&kubectl, "a", "touch /tmp/go")?;
    let size = eventually("all three end", || {
        shell(
            &kubectl,
            "a",
            "cat /tmp/plain /tmp/terminal; wc -c </tmp/file",
        )
    })?;
    assert_eq!(size, (3 << 20).to_string());
    kubectl.run("delete pod a").map(drop)
}

fn proxied(world: &mut World) -> Result<()> {
    let kubectl = world.namespace("proxied")?;
    let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "none"},
        "spec": {"podSelector": {"matchLabels": {"run": "isolated"}}, "policyTypes": ["Ingress"]}});
    kubectl.feed("create --filename=-", &policy.to_string())?;
    let mut spec = idle(world)?;
    spec["nodeName"] = "node-2".into();
    let serve =
        "echo '{}' >/tmp/page; httpd -h /tmp -p 127.0.0.1:81; exec httpd -f -h /tmp -p $IP:80";
    spec["containers"][0]["command"] = json!(["sh", "-c", serve]);
    spec["containers"][0]["env"] =
        json!([{"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}]);
    let get = |name: &str, port: u16| {
        kubectl.api.call(
            "GET",
            &format!("/api/v1/namespaces/proxied/pods/{name}:{port}/proxy/page"),
            None,
        )
    };
    // The agent carries the connections to the isolated one.
    let names = ["open", "isolated"];
    names
        .iter()
        .try_for_each(|name| create(&kubectl, name, spec.clone()))?;
    for name in names {
        eventually(&format!("{name} responds at its address"), || get(name, 80))?;
        assert!(get(name, 81).is_err(), "the loopback of {name} is reached");
    }
    let agent = Pid::from_raw(world.cluster.pid_of("nodeagent-node-2")?);
    kill(agent, Signal::SIGSTOP)?;
    let without_agent = get("open", 80);
    kill(agent, Signal::SIGCONT)?;
    without_agent?;
    kubectl.run("delete pods --all --wait=false").map(drop)
}
