//! What is written by netlink, against the kernel and as `nft` reads it. Needs root; each test has
//! a network of its own.

use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use keelson_nftables::fields::{ct, ether, fib, ip, ip6, meta, random, th};
use keelson_nftables::{
    Batch, Chain, Comparison, Connection, Data, DataType, Element, Error, Family, Field, Hook,
    Limit, Monitor, Reject, Rule, Set, Table, Verdict, dump, priority,
};
use nix::sched::{CloneFlags, unshare};
use serde_json::Value;

/// Runs on a thread in a new network namespace, which goes with it.
fn alone(work: fn()) {
    let inside = thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET).expect("a new network namespace (is this root?)");
        work();
    });
    if let Err(panic) = inside.join() {
        std::panic::resume_unwind(panic);
    }
}

fn nft(arguments: &[&str], input: &str) -> String {
    use std::io::Write;
    let mut child = Command::new("nft")
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("nft is installed");
    child
        .stdin
        .take()
        .expect("piped")
        .write_all(input.as_bytes())
        .expect("nft reads");
    let output = child.wait_with_output().expect("nft ends");
    assert!(
        output.status.success(),
        "{}\n{input}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).expect("text")
}

fn listed() -> String {
    nft(&["list", "ruleset"], "")
}

/// What `nft` prints can be loaded, and is the same then.
fn assert_loads_again() {
    let text = listed();
    nft(&["-f", "-"], &format!("flush ruleset\n{text}"));
    assert_eq!(listed(), text);
}

fn address(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, last)
}

const TCP: u8 = libc::IPPROTO_TCP as u8;

fn service_map() -> Set {
    Set::new(
        "services",
        &[DataType::Ipv4Address, DataType::Protocol, DataType::Port],
    )
    .to_verdicts()
}

fn endpoint_map() -> Set {
    let key = [
        DataType::Ipv4Address,
        DataType::Protocol,
        DataType::Port,
        DataType::Random,
    ];
    Set::new("endpoints", &key).to_data(&[DataType::Ipv4Address, DataType::Port])
}

#[test]
fn what_a_service_needs_is_read_by_nft() {
    alone(|| {
        let table = Table::new(Family::Ipv4, "t");
        let (services, endpoints) = (service_map(), endpoint_map().comment("by a number"));
        let service = [ip::DADDR, meta::L4PROTO, th::DPORT];
        let mut batch = Batch::default();
        batch.add_table(&table);
        batch.add_set(&table, &services);
        batch.add_set(&table, &endpoints);
        batch.add_chain(&table, &Chain::regular("pick-2").comment("one of two"));
        let pick = Rule::new().dnat_by(
            &[ip::DADDR, meta::L4PROTO, th::DPORT, random(2)],
            &endpoints,
        );
        batch.add_rule(&table, "pick-2", &Rule::new().set_bits(meta::MARK, 0x4000));
        batch.add_rule(&table, "pick-2", &pick);
        batch.add_chain(
            &table,
            &Chain::nat("in", Hook::Prerouting, priority::DESTINATION_NAT),
        );
        batch.add_rule(&table, "in", &Rule::new().verdict_by(&service, &services));
        let opening = (address(1), TCP, 80u16);
        batch.add_elements(
            &table,
            &services,
            [Element::new(opening).verdict(Verdict::goto("pick-2"))],
        );
        let endpoint = |number: u32| {
            let key = Data::from(opening).and(Data::number(number));
            Element::new(key).to((address(number as u8 + 10), 8080u16))
        };
        batch.add_elements(&table, &endpoints, (0..2).map(endpoint));
        batch.commit().expect("committed");

        let text = listed();
        for expected in [
            "10.0.0.1 . tcp . 80 : goto pick-2",
            "10.0.0.1 . tcp . 80 . 0 : 10.0.0.10 . 8080",
            "10.0.0.1 . tcp . 80 . 1 : 10.0.0.11 . 8080",
            "ip daddr . meta l4proto . th dport vmap @services",
            "dnat ip to ip daddr . meta l4proto . th dport . numgen random mod 2 map @endpoints",
            "meta mark set meta mark | 0x00004000",
        ] {
            assert!(text.contains(expected), "{expected} is not in\n{text}");
        }
        let json: Value = serde_json::from_str(&nft(&["-j", "list", "ruleset"], "")).expect("JSON");
        let objects = json["nftables"].as_array().expect("a list");
        assert_eq!(
            objects
                .iter()
                .filter(|object| object["chain"].is_object())
                .count(),
            2
        );
        assert_eq!(
            objects
                .iter()
                .filter(|object| object["rule"].is_object())
                .count(),
            3
        );
        assert_loads_again();

        assert_eq!(dump::tables(Family::Ipv4).expect("tables"), ["t"]);
        assert_eq!(dump::chains(&table).expect("chains"), ["pick-2", "in"]);
        assert_eq!(dump::rules(&table).expect("rules").len(), 3);
        let mut found = dump::elements(&table, &endpoints).expect("elements");
        found.sort_by(|a, b| a.key.cmp(&b.key));
        assert_eq!(found, (0..2).map(endpoint).collect::<Vec<_>>());
        let gone = Set::new("gone", &[DataType::Port]);
        assert_eq!(dump::elements(&table, &gone).expect("none"), []);
    });
}

#[test]
fn sets_of_every_kind_are_read_by_nft() {
    alone(|| {
        let table = Table::new(Family::Inet, "t");
        let networks = Set::new("networks", &[DataType::Ipv4Address])
            .intervals()
            .comment("where from");
        let guarded = Set::new(
            "guarded",
            &[DataType::Ipv4Address, DataType::Protocol, DataType::Port],
        )
        .intervals();
        let links = Set::new("links", &[DataType::Interface]);
        let recent = Set::new("recent", &[DataType::Ipv4Address])
            .timeouts(Duration::from_secs(60))
            .dynamic(1000);
        let wide = Set::new("wide", &[DataType::Ipv6Address, DataType::Port]);
        let marks = Set::new("marks", &[DataType::Ipv4Address]).to_data(&[DataType::Mark]);
        let mut batch = Batch::default();
        batch.add_table(&table);
        for set in [&networks, &guarded, &links, &recent, &wide, &marks] {
            batch.add_set(&table, set);
        }
        let network = |text: &str| Element::network(text.parse().expect("a network"));
        batch.add_elements(
            &table,
            &networks,
            [
                network("10.0.0.0/8"),
                network("255.0.0.0/8"),
                network("11.0.0.0/8"),
            ],
        );
        let range = Element::range((address(0), TCP, 80u16), (address(255), TCP, 90u16));
        batch.add_elements(&table, &guarded, [range.clone()]);
        batch.add_elements(
            &table,
            &links,
            [Element::new(Data::interface("eth0")).comment("outside")],
        );
        batch.add_elements(
            &table,
            &recent,
            [Element::new(address(9)).timeout(Duration::from_secs(3600))],
        );
        batch.add_elements(
            &table,
            &wide,
            [Element::new((std::net::Ipv6Addr::LOCALHOST, 443u16))],
        );
        batch.add_elements(
            &table,
            &marks,
            [Element::new(address(3)).to(Data::number(7))],
        );
        batch.commit().expect("committed");

        let text = listed();
        for expected in [
            "10.0.0.0/8",
            "255.0.0.0/8",
            "10.0.0.0/24 . tcp . 80-90",
            "\"eth0\" comment \"outside\"",
            "timeout 1h",
            "::1 . 443",
            "10.0.0.3 : 0x00000007",
        ] {
            assert!(text.contains(expected), "{expected} is not in\n{text}");
        }
        assert_eq!(
            dump::elements(&table, &guarded).expect("elements"),
            std::slice::from_ref(&range)
        );

        let mut batch = Batch::default();
        batch.delete_elements(&table, &networks, [network("11.0.0.0/8")]);
        batch.delete_elements(&table, &guarded, [range]);
        batch.delete_set(&table, "links");
        batch.flush_set(&table, "marks");
        batch.commit().expect("committed");
        let text = listed();
        assert!(
            text.contains("10.0.0.0/8") && !text.contains("11.0.0.0/8") && !text.contains("80-90"),
            "{text}"
        );
        assert_eq!(
            dump::sets(&table).expect("sets"),
            ["networks", "guarded", "recent", "wide", "marks"]
        );
    });
}

#[test]
fn rules_of_every_kind_are_read_by_nft() {
    const CLIENT: &[Field] = &[ip::SADDR];
    alone(|| {
        let network = "10.0.0.0/8".parse().expect("a network");
        let wide = "fd00::/8".parse().expect("a network");
        let v4 = || Rule::new().is(meta::NFPROTO, libc::NFPROTO_IPV4 as u8);
        let rules = [
            (
                v4().within(ip::SADDR, network).verdict(Verdict::Accept),
                "ip saddr 10.0.0.0/8 accept",
            ),
            (
                v4().outside(ip::DADDR, network).verdict(Verdict::Drop),
                "ip daddr != 10.0.0.0/8 drop",
            ),
            (
                Rule::new()
                    .is(meta::NFPROTO, libc::NFPROTO_IPV6 as u8)
                    .within(ip6::SADDR, wide)
                    .counter(),
                "ip6 saddr fd00::/8 counter packets 0 bytes 0",
            ),
            (
                Rule::new().has(ct::STATE, ct::ESTABLISHED | ct::RELATED),
                "ct state established,related",
            ),
            (
                Rule::new()
                    .is(meta::L4PROTO, TCP)
                    .between(th::DPORT, 80u16, 90u16),
                "tcp dport 80-90",
            ),
            (
                Rule::new().is(meta::L4PROTO, TCP).is_not(th::DPORT, 22u16),
                "tcp dport != 22",
            ),
            (
                Rule::new().begins(meta::IIFNAME, "veth"),
                "iifname \"veth*\"",
            ),
            (
                Rule::new().is(meta::IIFNAME, Data::interface("eth0")),
                "iifname \"eth0\"",
            ),
            (
                Rule::new().is(fib::DADDR_TYPE, Data::number(fib::LOCAL)),
                "fib daddr type local",
            ),
            (
                Rule::new().is(meta::MARK, Data::number(5)),
                "meta mark 0x00000005",
            ),
            (
                Rule::new().compare(meta::MARK, Comparison::NotEqual, Data::number(5)),
                "meta mark != 0x00000005",
            ),
            (
                Rule::new().set(meta::MARK, Data::number(6)),
                "meta mark set 0x00000006",
            ),
            (Rule::new().reject(Reject::PortUnreachable), "reject"),
            (
                Rule::new().reject(Reject::Prohibited),
                "reject with icmpx admin-prohibited",
            ),
            (
                Rule::new().is(meta::L4PROTO, TCP).reject(Reject::TcpReset),
                "reject with tcp reset",
            ),
            (Rule::new().log("seen: "), "log prefix \"seen: \""),
            (
                Rule::new().limit(Limit {
                    packets: 10,
                    per: Duration::from_secs(60),
                    burst: 7,
                }),
                "limit rate 10/minute burst 7 packets",
            ),
            (
                Rule::new().verdict(Verdict::Accept).comment("why"),
                "accept comment \"why\"",
            ),
            (
                v4().is(
                    Field::Hash {
                        of: CLIENT,
                        modulus: 2,
                        seed: 7,
                    },
                    Data::number(1),
                ),
                "jhash ip saddr mod 2 seed 0x7",
            ),
        ];
        let table = Table::new(Family::Inet, "t");
        let mut batch = Batch::default();
        batch.add_table(&table);
        batch.add_chain(&table, &Chain::filter("f", Hook::Forward, priority::FILTER));
        for (rule, _) in &rules {
            batch.add_rule(&table, "f", rule);
        }
        batch.commit().expect("committed");
        let text = listed();
        for (_, expected) in &rules {
            assert!(text.contains(expected), "{expected} is not in\n{text}");
        }
        assert_loads_again();
    });
}

#[test]
fn a_bridge_has_tables_too() {
    alone(|| {
        let table = Table::new(Family::Bridge, "t");
        let mut batch = Batch::default();
        batch.add_table(&table);
        batch.add_chain(&table, &Chain::filter("f", Hook::Forward, priority::FILTER));
        let frame = Rule::new()
            .is(ether::DADDR, [2, 0, 0, 0, 0, 1])
            .is(meta::PROTOCOL, 0x0800u16);
        batch.add_rule(
            &table,
            "f",
            &frame.is(ip::SADDR, address(1)).verdict(Verdict::Drop),
        );
        batch.commit().expect("committed");
        let text = listed();
        assert!(
            text.contains("ether daddr 02:00:00:00:00:01")
                && text.contains("ip saddr 10.0.0.1 drop"),
            "{text}"
        );
    });
}

#[test]
fn a_batch_takes_effect_whole_or_not_at_all() {
    alone(|| {
        let table = Table::new(Family::Ipv4, "t");
        let ports = Set::new("ports", &[DataType::Port]);
        let mut batch = Batch::default();
        batch.add_table(&table);
        batch.add_set(&table, &ports);
        batch.delete_elements(&table, &ports, [Element::new(80u16)]);
        let refused = batch.commit().expect_err("there is no such element");
        assert!(refused.is(libc::ENOENT), "{refused}");
        assert_eq!(
            refused.to_string(),
            "cannot delete elements of set ports of table t: No such file or directory (os error 2)"
        );
        assert_eq!(
            dump::tables(Family::Ipv4).expect("tables"),
            Vec::<String>::new()
        );

        // An error leaves the connection usable.
        let mut connection = Connection::open().expect("a connection");
        connection.commit(&batch).expect_err("still none");
        let mut batch = Batch::default();
        batch.add_table(&table);
        connection.commit(&batch).expect("committed");

        let generation = dump::generation().expect("a generation");
        let mut batch = Batch::default();
        batch.add_set(&table, &ports);
        connection
            .commit_at(&batch, generation)
            .expect("nobody else wrote");
        assert_ne!(dump::generation().expect("a generation"), generation);
        assert!(matches!(
            connection.commit_at(&batch, generation),
            Err(Error::Overtaken)
        ));
    });
}

#[test]
fn a_large_batch_is_one_change() {
    alone(|| {
        let table = Table::new(Family::Ipv4, "t");
        let addresses = Set::new("addresses", &[DataType::Ipv4Address]);
        let many = |count| (0..count).map(|number| Element::new(Ipv4Addr::from_bits(number)));
        let mut batch = Batch::default();
        batch.add_table(&table);
        batch.add_set(&table, &addresses);
        batch.add_elements(&table, &addresses, many(50_000));
        batch.commit().expect("committed");
        assert_eq!(
            dump::elements(&table, &addresses).expect("elements").len(),
            50_000
        );
    });
}

#[test]
fn a_monitor_tells_others_from_oneself() {
    alone(|| {
        let monitor = Monitor::open().expect("a monitor");
        let mut ours = Connection::open().expect("a connection");
        let port = ours.port().expect("a port");
        let table = Table::new(Family::Ipv4, "t");
        let mut batch = Batch::default();
        batch.add_table(&table);
        ours.commit(&batch).expect("committed");
        assert!(!monitor.changed("t", port).expect("read"));
        nft(&["add", "table", "ip", "other"], "");
        assert!(!monitor.changed("t", port).expect("read"));
        nft(&["flush", "ruleset"], "");
        assert!(monitor.changed("t", port).expect("read"));
        assert!(!monitor.changed("t", port).expect("read"));
    });
}
