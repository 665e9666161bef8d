use std::collections::BTreeMap;

use proptest::prelude::*;

use crate::{Rules, Source, names};

fn read(keys: &[(&str, &str)]) -> (Rules, Vec<String>) {
    let data = BTreeMap::from_iter(
        keys.iter()
            .map(|(key, text)| (key.to_string(), text.to_string())),
    );
    let (rules, problems) = crate::read(&data, &[[10, 96, 0, 10].into()]);
    (
        rules,
        problems
            .iter()
            .filter(|problem| !problem.is_harmless)
            .map(ToString::to_string)
            .collect(),
    )
}

fn route(rules: &Rules, name: &str) -> String {
    let route = rules.route(&format!("{name}."), None);
    let source = match route.source {
        Source::Addresses { addresses, ttl } => format!("{addresses:?} {ttl}"),
        Source::Servers(servers) => format!("{:?}", servers.addresses),
        other => format!("{other:?}"),
    };
    route
        .rewritten
        .map_or(source.clone(), |name| format!("{name} {source}"))
}

const OVERRIDE: &str = r#"log
forward . 192.0.2.1 dns://192.0.2.2:5353 {
    except direct.test
    policy sequential
}
forward corp.test [2001:db8::1]
hosts { # It lacks `fallthrough`.
    192.0.2.7 NAS.home.test nas
    2001:db8::7 nas.home.test.
}
rewrite name git.shop.test git.dev.svc.cluster.local
rewrite continue name prefix www app
rewrite name suffix .old.test .new.test answer auto
rewrite name substring staging prod
rewrite stop {
    name regex "^(\w{2,9})\.apps\.test\.$" {1}.apps.svc.cluster.local
    answer name (.*)\.apps\.svc\.cluster\.local {1}.apps.test
}
"#;
const SERVERS: &str = "lan.test:53, dns://lab.test{
    errors
    cache 30
    hosts /etc/coredns/custom/lan.hosts {
        ttl 60
    }
}
open.lan.test
{
    forward . /etc/resolv.conf
    hosts { 192.0.2.9 a.open.lan.test
        fallthrough
    }
}
back.test {
    rewrite name exact a.back.test nas.home.test
    kubernetes cluster.local in-addr.arpa
    forward . 127.0.0.1 10.96.0.10 ::ffff:10.96.0.10
}
172.16.0.0/12 fd00::/7 { forward . 192.0.2.3 }
";

#[test]
fn names_are_routed_as_coredns_would_however_the_text_was_saved() {
    for line_end in ["\n", "\r\n", "\r", "\u{a0}\t\n\n\u{feff}"] {
        let [main, servers] = [OVERRIDE, SERVERS].map(|text| text.replace('\n', line_end));
        let (rules, mistakes) = read(&[
            ("a.override", &main),
            ("b.server", &servers),
            ("lan.hosts", "192.0.2.8 tv.lab.test"),
        ]);
        assert_eq!(mistakes, [""; 0]);
        for (name, expected) in [
            ("other.test", "*"),
            ("a.direct.test", "Default"),
            ("indirect.test", "*"),
            ("a.corp.test", "[[2001:db8::1]:53]"),
            ("nas.home.test", "[192.0.2.7, 2001:db8::7] 30"),
            ("git.shop.test", "git.dev.svc.cluster.local. *"),
            ("www.old.test", "app.new.test. *"),
            ("staging.old.test", "staging.new.test. *"),
            ("a.staging.test", "a.prod.test. *"),
            ("blog.apps.test", "blog.apps.svc.cluster.local. *"),
            ("tv.lab.test", "[192.0.2.8] 60"),
            ("tv.lan.test", "Missing"),
            ("a.open.lan.test", "[192.0.2.9] 30"),
            ("b.open.lan.test", "Default"),
            ("a.back.test", "nas.home.test. [192.0.2.7, 2001:db8::7] 30"),
            ("b.back.test", "*"),
            ("1.0.31.172.in-addr.arpa", "[192.0.2.3:53]"),
            ("1.0.32.172.in-addr.arpa", "*"),
            ("0.c.f.ip6.arpa", "[192.0.2.3:53]"),
        ] {
            assert_eq!(
                route(&rules, name),
                expected.replace('*', "[192.0.2.1:53, 192.0.2.2:5353]"),
                "{name}"
            );
        }
    }
}

#[test]
fn a_mistake_names_its_line_and_the_other_lines_hold() {
    for (line, reason) in [
        ("template IN A { answer \"{{ .Name }} }\" }", "only hosts"),
        ("rewrite type AAAA A", "only `rewrite name`"),
        ("rewrite name exact c.test", "expected `rewrite name"),
        ("rewrite name c.test 192.0.2.1", "use `hosts`"),
        ("rewrite name regex (c d.test", "unclosed group"),
        (
            "rewrite name regex (c) {2}.test",
            "groups of the expression",
        ),
        ("rewrite name regex (.{999}){999} d.test", "size limit"),
        ("hosts { 192.0.2.300 c.test }", "not an IP address"),
        ("hosts { 192.0.2.1 *.test }", "wildcards"),
        ("hosts /etc/shadow test", "not read"),
        ("forward 192.0.2.1 192.0.2.2", "expected a zone"),
        ("c.test { forward . 192.0.2.1 }", "*.server"),
        ("}", "closes no block"),
    ] {
        let (rules, mistakes) = read(&[(
            "x.override",
            &format!("\n{line}\nrewrite name a.test b.test"),
        )]);
        let [mistake] = &mistakes[..] else {
            panic!("{line}: {mistakes:?}")
        };
        assert!(
            mistake.starts_with(&format!("x.override, line 2: `{line}`"))
                && mistake.contains(reason),
            "{mistake}"
        );
        assert_eq!(
            [route(&rules, "a.test"), route(&rules, "c.test")],
            ["b.test. Default", "Default"],
            "{line}"
        );
    }
}

#[test]
fn a_zone_without_a_usable_server_is_not_sent_to_the_default_ones() {
    for (servers, reason, used) in [
        ("tls://192.0.2.1", "plain DNS", "[]"),
        ("0.0.0.0", "not the IP address", "[]"),
        ("dns.corp.test 10.96.0.10", "not the IP address", "[]"),
        ("tls://192.0.2.1 192.0.2.2", "plain DNS", "[192.0.2.2:53]"),
    ] {
        let (rules, mistakes) = read(&[("x.override", &format!("forward corp.test {servers}"))]);
        assert!(
            matches!(&mistakes[..], [only] if only.contains(reason)),
            "{servers}: {mistakes:?}"
        );
        assert_eq!(
            [route(&rules, "a.corp.test"), route(&rules, "c.test")],
            [used, "Default"],
            "{servers}"
        );
    }
}

#[test]
fn misplaced_and_excessive_text_is_reported() {
    let hosts = String::from_iter((0..20_001).map(|number| format!("192.0.2.1 h{number}\n")));
    for (key, text, reason) in [
        ("Corefile", "log", "the key is ignored"),
        (
            "x.server",
            "hosts { 192.0.2.1 a.test }",
            "expected `ZONE {`",
        ),
        ("x.server", "a.test:5353 { log }", "port 53"),
        ("x.server", "a.test { log", "closing } is missing"),
        ("x.server", "a.test { kubernetes a.test }", "only hosts"),
        (
            "x.server",
            "a.test { hosts { 192.0.2.1 b.test } }",
            "outside the zones",
        ),
        ("x.server", &"{\n".repeat(100_000), "nested"),
        ("x.override", &"a".repeat(9000), "8192 bytes"),
        (
            "x.override",
            &"rewrite name a b\n".repeat(1001),
            "1000 directives",
        ),
        (
            "x.override",
            &"rewrite name regex a b\n".repeat(101),
            "100 regular",
        ),
        ("x.override", &format!("hosts {{\n{hosts}}}"), "20000 hosts"),
    ] {
        let (_, mistakes) = read(&[(key, text)]);
        assert!(
            mistakes.len() == 1 && mistakes[0].contains(reason),
            "{reason}: {mistakes:?}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(53), ..Default::default() })]

    #[test]
    fn a_damaged_key_leaves_other_keys_alone_and_never_forwards_to_the_server_itself(
        edits in proptest::collection::vec((any::<prop::sample::Index>(), "[{}\"#\n.*]?|\\PC{1,4}|10\\.96\\.0\\.10"), 1..12),
    ) {
        let [main, servers] = [OVERRIDE, SERVERS].map(|text| {
            let mut words = Vec::from_iter(text.split(' ').filter(|word| !word.is_empty()));
            for (index, word) in &edits {
                *index.get_mut(&mut words) = word;
            }
            words.join(" ")
        });
        let intact = "intact.test { hosts { 192.0.2.1 intact.test } }";
        let (rules, _) = read(&[("a.override", &main), ("b.server", &servers), ("c.server", intact)]);
        prop_assert_eq!(route(&rules, "intact.test"), "[192.0.2.1] 30");
        for name in ["www.old.test", "blog.apps.test", "b.back.test", "a.corp.test", ""] {
            let name_with_dot = format!("{name}.");
            prop_assert!(rules.route(&name_with_dot, None).rewritten.is_none_or(|name| names::is_valid(&name)));
            prop_assert!(!route(&rules, name).contains("10.96.0.10:"));
        }
    }
}
