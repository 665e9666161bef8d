//! Hosts that forward nothing by themselves, in a network namespace of the test's own. Needs root,
//! nft and iptables-nft (Debian: nftables, iptables).

use std::net::UdpSocket;
use std::process::Command;
use std::thread;

use ipnet::IpNet;
use keelson_nftables::barriers::{self, Opening, Passage};
use nix::sched::{CloneFlags, unshare};

fn run(line: &str) -> String {
    let mut words = line.split(' ');
    let output = Command::new(words.next().expect("a program"))
        .args(words)
        .output()
        .expect(line);
    assert!(
        output.status.success(),
        "{line}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn pods_are_let_through_where_a_host_drops_and_again_after_a_flush() {
    let test = || {
        unshare(CloneFlags::CLONE_NEWNET).expect("a new network namespace (is this root?)");
        let pods: IpNet = "10.244.0.0/16".parse().expect("a network");
        run("iptables-nft -P FORWARD DROP");
        run("iptables-nft -A FORWARD -s 192.0.2.0/24 -j ACCEPT");
        run("nft add table inet host");
        run(
            "nft add chain inet host forward { type filter hook forward priority 0 ; policy drop ; }",
        );
        run(
            "nft add chain inet host open { type filter hook forward priority 1 ; policy accept ; }",
        );
        let own = || {
            run("iptables-nft -S FORWARD")
                .lines()
                .filter(|line| line.contains("10.244.0.0/16"))
                .count()
        };

        for denied in ["wan0", "wan1"] {
            run(&format!("iptables-nft -A FORWARD -i {denied} -j DROP"));
            barriers::let_through("test", &[Passage::Network(pods)]).expect("let through");
            // iptables still understands its table.
            let rules = run("iptables-nft -S FORWARD");
            assert_eq!(own(), 2, "{rules}");
            assert!(
                rules
                    .lines()
                    .nth_back(2)
                    .is_some_and(|line| line.contains(denied)),
                "it comes first: {rules}"
            );
            let host = run("nft list table inet host");
            assert_eq!(host.matches("10.244.0.0/16 accept").count(), 2, "{host}");
        }
        run("iptables-nft -F FORWARD");
        assert_eq!(own(), 0);
        barriers::let_through("test", &[Passage::Network(pods)]).expect("let through again");
        assert_eq!(own(), 2);
        barriers::take_back("test").expect("taken back");
        assert_eq!(own(), 0);
        assert!(!run("nft list table inet host").contains("10.244"));
    };
    thread::spawn(test).join().expect("the test");
}

#[test]
fn one_port_is_opened_to_pods_and_nothing_else_to_anybody() {
    let test = || {
        unshare(CloneFlags::CLONE_NEWNET).expect("a new network namespace (is this root?)");
        run("ip link set lo up");
        run("ip address add 10.96.0.10/32 dev lo");
        run("ip address add 10.244.0.5/32 dev lo");
        run("iptables-nft -P INPUT DROP");
        run("iptables-nft -A INPUT -s 127.0.0.0/8 -j ACCEPT");
        run("nft add table inet host");
        run("nft add chain inet host in { type filter hook input priority 0 ; policy drop ; }");
        run("nft add rule inet host in ip saddr 127.0.0.0/8 accept");
        let [from, address] = ["10.244.0.0/16", "10.96.0.10/32"]
            .map(|text| text.parse::<IpNet>().expect("a network"));
        let opening = Opening {
            from,
            address: address.addr(),
            protocol: libc::IPPROTO_UDP as u8,
            port: 53,
        };
        let arrives = |from: &str, to: &str| {
            let server = UdpSocket::bind(to).expect("a socket");
            server.set_nonblocking(true).expect("not blocking");
            let client = UdpSocket::bind((from, 0)).expect("a socket");
            client.send_to(b"x", to).expect("sent");
            // What goes by the loopback is there when it was sent.
            server.recv(&mut [0; 1]).is_ok()
        };
        assert!(!arrives("10.244.0.5", "10.96.0.10:53"));
        for _ in 0..2 {
            barriers::let_through("test", &[Passage::Opening(opening)]).expect("let through");
            let rules = run("iptables-nft -S INPUT");
            let ours = "-A INPUT -s 10.244.0.0/16 -d 10.96.0.10/32 -p udp";
            assert_eq!(rules.matches(ours).count(), 1, "{rules}");
            assert!(rules.contains("--dport 53"), "{rules}");
        }
        assert!(arrives("10.244.0.5", "10.96.0.10:53"));
        assert!(arrives("127.0.0.1", "127.0.0.1:53"));
        assert!(!arrives("10.244.0.5", "10.96.0.10:54"));
        assert!(!arrives("10.244.0.5", "127.0.0.1:53"));
        assert!(!arrives("10.96.0.10", "10.96.0.10:53"));
        // The rules can be saved with iptables, so that a reload restores them as they were.
        let saved = run("iptables-nft-save");
        assert!(saved.contains("--dport 53"), "{saved}");
        barriers::take_back("test").expect("taken back");
        assert!(!arrives("10.244.0.5", "10.96.0.10:53"));
    };
    thread::spawn(test).join().expect("the test");
}
