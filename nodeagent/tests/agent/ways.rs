//! The ways to pods of other nodes, in network namespaces of the test's own: two nodes with a
//! router between them. Needs root and ip (Debian: iproute2).

use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::process::Command;
use std::thread;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use nix::sched::{CloneFlags, setns, unshare};
use nodeagent::node::routes::{Kernel, Notices, pod_mtu, ways};
use serde_json::json;

/// A network namespace held by an open file.
struct Machine(File);

impl Machine {
    fn new() -> Machine {
        let made = thread::spawn(|| {
            unshare(CloneFlags::CLONE_NEWNET).expect("a new network namespace (is this root?)");
            File::open("/proc/thread-self/ns/net").expect("own namespace")
        });
        Machine(made.join().expect("thread"))
    }

    fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let inside = || {
            setns(&self.0, CloneFlags::CLONE_NEWNET).expect("enter namespace");
            work()
        };
        thread::scope(|scope| scope.spawn(inside).join().expect("work in a namespace"))
    }

    fn run_async<T: Send>(&self, work: impl AsyncFnOnce() -> T + Send) -> T {
        self.run(|| {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("a runtime");
            runtime.block_on(work())
        })
    }

    fn ip(&self, words: &str) -> String {
        let output = self.run(|| {
            Command::new("ip")
                .args(words.split(' '))
                .output()
                .expect("ip (Debian: iproute2)")
        });
        assert!(
            output.status.success(),
            "ip {words}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).expect("text")
    }
}

fn address(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

/// Node 1 is 192.168.1.10, node 2 is 192.168.2.10, and a router is between them. Their pods have
/// 10.244.1.5 and 10.244.2.5.
fn two_links() -> [Machine; 3] {
    let [one, two, router] = [Machine::new(), Machine::new(), Machine::new()];
    for (number, machine) in [(1, &one), (2, &two)] {
        machine.ip(&format!(
            "link add eth0 type veth peer name port{number} netns {}",
            router.path()
        ));
        machine.ip(&format!("address add 192.168.{number}.10/24 dev eth0"));
        machine.ip("link set eth0 up");
        machine.ip("link set lo up");
        machine.ip(&format!("address add 10.244.{number}.5/32 dev lo"));
        router.ip(&format!(
            "address add 192.168.{number}.1/24 dev port{number}"
        ));
        router.ip(&format!("link set port{number} up"));
        machine.ip(&format!("route add default via 192.168.{number}.1"));
        machine.ip(&format!(
            "address add 2001:db8:{number}::10/64 dev eth0 nodad"
        ));
        machine.ip(&format!("address add fd00:{number}::5/128 dev lo"));
        router.ip(&format!(
            "address add 2001:db8:{number}::1/64 dev port{number} nodad"
        ));
        machine.ip(&format!("route add default via 2001:db8:{number}::1"));
    }
    router.run(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("a router"));
    router.run(|| keelson_nftables::forwarding::enable_ipv6().expect("a router"));
    [one, two, router]
}

fn nodes() -> Vec<Node> {
    let node = |number: u8| {
        let node = json!({
            "metadata": {"name": format!("node-{number}")},
            "spec": {"podCIDR": format!("10.244.{number}.0/24")},
            "status": {"addresses": [{"type": "InternalIP", "address": format!("192.168.{number}.10")}]},
        });
        serde_json::from_value(node).expect("a node")
    };
    vec![node(1), node(2)]
}

/// Reads and acts once, as the agent of a node does.
async fn sync(kernel: &mut Kernel, number: u8) -> u32 {
    let own = address(&format!("192.168.{number}.10"));
    kernel.read().await.expect("read");
    let uplink = kernel
        .uplink(own)
        .await
        .expect("looked up")
        .expect("an interface with the address");
    let nodes = nodes();
    let routes = ways(
        &format!("node-{number}"),
        &[own],
        std::slice::from_ref(&uplink),
        nodes.iter(),
    );
    let subnet: IpNet = format!("10.244.{number}.0/24").parse().expect("a network");
    kernel
        .apply(&routes, Some(&uplink), &[subnet])
        .await
        .expect("applied");
    pod_mtu(&uplink, &routes)
}

#[test]
fn a_tunnel_over_either_family_carries_both() {
    let subnets = |number: u8| {
        [
            format!("10.244.{number}.0/24"),
            format!("fd00:{number}::/64"),
        ]
    };
    let four: fn(u8) -> String = |number| format!("192.168.{number}.10");
    for (ip, mtu) in [
        (four, 1450),
        (|number| format!("2001:db8:{number}::10"), 1430),
    ] {
        let [one, two, _router] = two_links();
        let nodes: [Node; 2] = [1, 2].map(|number| {
            let node = json!({
                "metadata": {"name": number.to_string()},
                "spec": {"podCIDRs": subnets(number)},
                "status": {"addresses": [{"type": "InternalIP", "address": ip(number)}]},
            });
            serde_json::from_value(node).expect("a node")
        });
        for (number, machine) in [(1, &one), (2, &two)] {
            machine.run_async(async || {
                let (mut kernel, own) = (Kernel::start().expect("started"), address(&ip(number)));
                let uplinks = [kernel
                    .uplink(own)
                    .await
                    .expect("looked up")
                    .expect("an interface")];
                let routes = ways(&number.to_string(), &[own], &uplinks, nodes.iter());
                let own = subnets(number).map(|subnet| subnet.parse().expect("a network"));
                // The second time it finds its own routes and addresses.
                for _ in 0..2 {
                    kernel.read().await.expect("read");
                    kernel
                        .apply(&routes, uplinks.first(), &own)
                        .await
                        .expect("applied");
                }
                assert_eq!(pod_mtu(&uplinks[0], &routes), mtu);
            });
        }
        for (pod, source) in [
            ("10.244.2.5", "10.244.1.0"),
            ("fd00:2::5", "fd00:1::ffff:ffff:ffff:ffff"),
        ] {
            let listener = two.run(|| TcpListener::bind((pod, 0)).expect("listen"));
            let mut client = one.run(|| {
                TcpStream::connect(listener.local_addr().expect("bound")).expect("connect")
            });
            let (mut server, peer) = listener.accept().expect("accept");
            assert_eq!(peer.ip(), address(source));
            // Packets of the full size.
            client.write_all(&[7; 8000]).expect("written");
            server.read_exact(&mut [0; 8000]).expect("read");
        }
    }
}

#[test]
fn an_address_from_dhcpv6_is_on_the_link_that_the_router_names() {
    let [one, _two, _router] = two_links();
    one.ip("address add 2001:db8:1::77/128 dev eth0 nodad");
    let uplink = one.run_async(async || {
        Kernel::start()
            .expect("started")
            .uplink(address("2001:db8:1::77"))
            .await
    });
    assert_eq!(
        uplink
            .expect("looked up")
            .expect("an interface")
            .network
            .prefix_len(),
        64
    );
}

#[test]
fn pods_behind_a_router_are_reached_through_a_tunnel_that_comes_back() {
    let [one, two, _router] = two_links();
    let greet = || {
        let listener = two.run(|| TcpListener::bind("10.244.2.5:0").expect("listen"));
        let port = listener.local_addr().expect("an address").port();
        one.run(|| TcpStream::connect(("10.244.2.5", port)).expect("connect"));
        listener.accept().expect("accept").1.ip()
    };
    let mtu = two.run_async(async || sync(&mut Kernel::start().expect("started"), 2).await);
    assert_eq!(mtu, 1450);

    one.run_async(async || {
        let mut kernel = Kernel::start().expect("started");
        sync(&mut kernel, 1).await;
        // What the node itself sends has an address that replies find.
        assert_eq!(greet(), address("10.244.1.0"));

        let mut notices = Notices::open().expect("opened");
        let uplink = kernel
            .uplink(address("192.168.1.10"))
            .await
            .expect("looked up");
        for harm in ["route del 10.244.2.0/24", "link del keelson-vxlan"] {
            one.ip(harm);
            assert!(
                notices.disturbed(uplink.as_slice(), |_| true).await,
                "{harm}"
            );
            sync(&mut kernel, 1).await;
            assert_eq!(greet(), address("10.244.1.0"), "{harm}");
        }

        // The other node moves to this link: its pods are reached directly, and the tunnel goes.
        kernel.read().await.expect("read");
        let mut moved = nodes();
        moved[1].status = serde_json::from_value(
            json!({"addresses": [{"type": "InternalIP", "address": "192.168.1.20"}]}),
        )
        .expect("a status");
        let routes = ways(
            "node-1",
            &[address("192.168.1.10")],
            uplink.as_slice(),
            moved.iter(),
        );
        kernel
            .apply(&routes, uplink.as_ref(), &[])
            .await
            .expect("applied");
        assert!(
            one.ip("route show 10.244.2.0/24")
                .contains("via 192.168.1.20 dev eth0")
        );
        assert!(!one.ip("link show").contains("keelson-vxlan"));
    });
}
