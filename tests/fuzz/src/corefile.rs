//! The keys of the ConfigMap `coredns-custom`.

use keelson_corefile::Source;

/// Whatever the text says, a rewritten name fits into a packet, and no query goes back to the DNS
/// server itself.
pub fn run(input: &[u8]) {
    let (text, own) = (String::from_utf8_lossy(input), [10, 96, 0, 10].into());
    let data = ["a.override", "b.server", "c"].map(|key| (key.to_owned(), text.to_string()));
    let (rules, problems) = keelson_corefile::read(&data.into(), &[own]);
    assert!(
        problems
            .iter()
            .all(|problem| !problem.to_string().contains(char::is_control))
    );
    for name in [".", "a.test.", "www.a.test.", &"a.".repeat(127)] {
        let route = rules.route(name, None);
        assert!(
            route
                .rewritten
                .is_none_or(|name| name.len() <= 254 && name.ends_with('.'))
        );
        if let Source::Servers(servers) = route.source {
            assert!(servers.addresses.iter().all(|server| server.ip() != own));
            assert!(
                !servers.addresses.is_empty() || !problems.is_empty(),
                "a zone fails, and nothing says why"
            );
        }
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    crate::texts(&[
        "rewrite continue name substring a bb\nrewrite stop {\n name regex \"(.*)\\.test\" {1}.svc answer auto\n}",
        "test:53, 10.0.0.0/14 fd00::/9 {\n forward . 10.96.0.10 [::1]:54 {\n except b.test\n force_tcp\n }\n}",
        "hosts /etc/coredns/custom/c test {\n 192.0.2.1 a.test # comment\n ttl 5\n fallthrough\n}",
    ])
}
