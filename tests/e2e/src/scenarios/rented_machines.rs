//! Machines of a cloud. The test writes what a cloud's controller manager would, and the wire is
//! the cloud's router.

use keelson_harness::{Fleet, Machine, Result, Scenario};
use serde_json::{Value, json};

use super::World;
use super::machines::{
    create, deployment, get, load_image, on_machines, on_the_wire, pods_respond, until,
};

pub const LONG: Scenario<World> = Scenario::apart("rented-machines", || {
    on_machines(["first", "second"], story)
});

const TAINT: &str = "node.cloudprovider.kubernetes.io/uninitialized";
/// The first machine's public address, which is on none of its interfaces.
const PUBLIC: &str = "198.18.1.2";
const BALANCER: &str = "198.18.1.100";
const WGET: &str = "timeout 3 busybox wget -Y off -qO-";

fn configure(machine: &Machine, text: &str) -> Result<()> {
    std::fs::create_dir_all(machine.cluster.configuration())?;
    Ok(std::fs::write(
        machine.cluster.configuration().join("config.yaml"),
        text,
    )?)
}

fn set_status(server: &Machine, what: &str, status: Value) -> Result<String> {
    server.kubectl(&format!(
        "patch {what} --subresource=status --patch={}",
        json!({ "status": status })
    ))
}

fn story(fleet: &Fleet, [first, second]: &mut [Machine; 2]) -> Result<()> {
    configure(
        first,
        "node-name: first\ncloud-provider: external\nprovider-id: mock://1\nencrypt-network: false\n",
    )?;
    assert!(first.up()?.contains("cloud's controller manager"));
    let invitation = first.invitation("worker")?;
    let ["join", server, _, token] = invitation.split(' ').collect::<Vec<_>>()[..] else {
        return Err(invitation.into());
    };
    configure(
        second,
        &format!("server: {server}\ntoken: {token}\ncloud-provider: external\n"),
    )?;
    second.start("join")?;
    initialize(first, second)?;
    route(fleet, first, second)?;
    balance(fleet, first)?;

    // Without the cloud, Keelson's own routes and load balancer return.
    configure(first, &format!("node-external-ip: {PUBLIC}\n"))?;
    configure(second, "provider-id: mock://2\n")?;
    first.up()?;
    second.up()?;
    assert_eq!(get(first, "node second")?["spec"]["providerID"], "mock://2");
    until(1, "dev eth0", || first.shell("ip route show proto 75"))?;
    until(1, PUBLIC, || first.kubectl("get service by-cloud"))
}

fn initialize(first: &Machine, second: &Machine) -> Result<()> {
    assert_eq!(get(first, "node first")?["spec"]["providerID"], "mock://1");
    // The second machine has only a public address.
    for (machine, addresses) in [
        (
            first,
            vec![
                ("InternalIP", first.address.as_str()),
                ("ExternalIP", PUBLIC),
            ],
        ),
        (second, vec![("ExternalIP", second.address.as_str())]),
    ] {
        let node = format!("node {}", machine.name);
        assert_eq!(
            get(first, &node)?["metadata"]["annotations"]["alpha.kubernetes.io/provided-node-ip"],
            machine.address
        );
        let listed = addresses
            .iter()
            .map(|(kind, address)| json!({ "type": kind, "address": address }));
        set_status(
            first,
            &node,
            json!({ "addresses": Vec::from_iter(listed.chain([json!({ "$patch": "replace" })])) }),
        )?;
        first.kubectl(&format!("taint {node} {TAINT}-"))?;
        machine.keelson("restart", &["nodeagent"])?;
        machine.up()?;
        let after = get(first, &node)?;
        assert_eq!(
            after["status"]["addresses"][addresses.len() - 1]["type"],
            "ExternalIP"
        );
        assert!(!after["spec"].to_string().contains(TAINT), "{after}");
        load_image(machine)?;
    }
    Ok(())
}

fn route(fleet: &Fleet, first: &Machine, second: &Machine) -> Result<()> {
    let mut web = deployment(1);
    web["spec"]["template"]["spec"]["nodeSelector"] = json!({ "kubernetes.io/hostname": "second" });
    create(first, &web)?;
    let responds = || pods_respond(1, |what| get(first, what), |line| first.shell(line));
    until(1, "keelson-vxlan", || first.shell("ip route show proto 75"))?;
    responds()?;
    first.kubectl("logs deployment/web")?;

    on_the_wire(fleet, "echo 1 >/proc/sys/net/ipv4/ip_forward")?;
    for Machine { name, address, .. } in [first, second] {
        let node = format!("node {name}");
        on_the_wire(
            fleet,
            &format!(
                "ip route add {} via {address}",
                get(first, &node)?["spec"]["podCIDR"]
            ),
        )?;
        let routed =
            json!({ "type": "NetworkUnavailable", "status": "False", "reason": "RouteCreated" });
        set_status(first, &node, json!({ "conditions": [routed] }))?;
    }
    [first, second]
        .iter()
        .try_for_each(|machine| until(0, "dev", || machine.shell("ip route show proto 75")))?;
    responds()
}

fn balance(fleet: &Fleet, server: &Machine) -> Result<()> {
    let expose = |words: &str| {
        server.kubectl(&format!(
            "expose deployment web --type=LoadBalancer --target-port=80 {words}"
        ))
    };
    let responds = |port: &Value| {
        until(1, "web-", || {
            on_the_wire(fleet, &format!("{WGET} http://{}:{port}/", server.address))
        })
    };
    expose("--name=by-cloud --port=8080")?;
    expose("--name=pending --port=8080")?;
    set_status(
        server,
        "service by-cloud",
        json!({ "loadBalancer": { "ingress": [{ "ip": BALANCER }] } }),
    )?;
    responds(&get(server, "service by-cloud")?["spec"]["ports"][0]["nodePort"])?;

    // The cloud's Services leave their port on the nodes to this one. Its packets come through a
    // NAT, to the private address.
    expose(
        r#"--name=on-nodes --port=8080 --overrides={"spec":{"loadBalancerClass":"keelson.dev/nodes"}}"#,
    )?;
    until(1, PUBLIC, || server.kubectl("get service on-nodes"))?;
    responds(&8080.into())?;
    assert_eq!(
        get(server, "service by-cloud")?["status"]["loadBalancer"]["ingress"][0]["ip"],
        BALANCER
    );
    assert_eq!(
        get(server, "service pending")?["status"],
        json!({ "loadBalancer": {} })
    );
    server.kubectl("delete service on-nodes pending").map(drop)
}
