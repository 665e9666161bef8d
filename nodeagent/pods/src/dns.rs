//! A pod's resolver configuration and its names.

use std::path::Path;

use k8s_openapi::api::core::v1::Pod;
use nodeagent_resources::spec;
use nodeagent_runtime::DnsConfig;

pub use crate::node_facts::ClusterDns;

const MAX_SERVERS: usize = 3;
const MAX_SEARCHES: usize = 32;
const MAX_SEARCH_CHARACTERS: usize = 2048;
const MAX_HOSTNAME: usize = 63;
/// Where systemd-resolved responds: only on the machine, not in the namespaces of pods and nodes.
const RESOLVED_STUBS: [&str; 2] = ["127.0.0.53", "127.0.0.54"];
/// Where it names the servers that it asks itself.
const RESOLVED: &str = "/run/systemd/resolve/resolv.conf";

/// A reason and a message for people who wonder about a pod's names.
pub type Warning = (&'static str, String);

/// The node's own resolver configuration, as it holds for pods too. Without a file the node has
/// nothing to hand on.
pub fn host_config(resolv_conf: &Path) -> DnsConfig {
    let read =
        |path: &Path| parse_resolv_conf(&keelson_formats::text::read(path).unwrap_or_default());
    let config = read(resolv_conf);
    let is_stub = |server: &String| RESOLVED_STUBS.contains(&server.as_str());
    if config.servers.is_empty() || !config.servers.iter().all(is_stub) {
        return config;
    }
    let real = read(Path::new(RESOLVED));
    if real.servers.is_empty() {
        config
    } else {
        real
    }
}

/// The resolver configuration of a pod, and which of its settings had to be left out. `host` is the
/// node's own.
pub fn config(pod: &Pod, cluster: &ClusterDns, host: &DnsConfig) -> (DnsConfig, Vec<Warning>) {
    let policy = spec::spec(pod)
        .dns_policy
        .as_deref()
        .unwrap_or("ClusterFirst");
    let on_host = spec::is_host_network(pod);
    let wants_cluster = policy == "ClusterFirstWithHostNet" || policy == "ClusterFirst" && !on_host;
    let mut warnings = Vec::new();
    let mut config = match policy {
        "None" => DnsConfig::default(),
        _ if wants_cluster && !cluster.servers.is_empty() => cluster_first(pod, cluster, host),
        _ => host.clone(),
    };
    if wants_cluster && cluster.servers.is_empty() {
        let message = format!(
            "pod: \"{}\". kubelet does not have ClusterDNS IP configured and cannot create Pod \
             using \"ClusterFirst\" policy. Falling back to \"Default\" policy.",
            spec::long_name(pod)
        );
        warnings.push(("MissingClusterDNS", message));
    }
    if let Some(own) = &spec::spec(pod).dns_config {
        append(
            &mut config.servers,
            own.nameservers.as_deref().unwrap_or_default(),
        );
        append(
            &mut config.searches,
            own.searches.as_deref().unwrap_or_default(),
        );
        for option in own.options.iter().flatten() {
            let Some(name) = option.name.as_deref() else {
                continue;
            };
            let text = match option.value.as_deref().filter(|value| !value.is_empty()) {
                Some(value) => format!("{name}:{value}"),
                None => name.to_owned(),
            };
            config
                .options
                .retain(|known| known.split(':').next() != Some(name));
            config.options.push(text);
        }
    }
    warnings.extend(
        limit(&mut config)
            .into_iter()
            .map(|message| ("DNSConfigForming", message)),
    );
    (config, warnings)
}

/// Leaves out what the resolvers of pods would not read, and says so.
fn limit(config: &mut DnsConfig) -> Vec<String> {
    let mut messages = Vec::new();
    if config.servers.len() > MAX_SERVERS {
        config.servers.truncate(MAX_SERVERS);
        messages.push(format!(
            "Nameserver limits were exceeded, some nameservers have been omitted, the applied nameserver line is: {}",
            config.servers.join(" ")
        ));
    }
    let wanted = config.searches.len();
    config.searches.truncate(MAX_SEARCHES);
    while config.searches.join(" ").len() > MAX_SEARCH_CHARACTERS {
        config.searches.pop();
    }
    if config.searches.len() < wanted {
        messages.push(format!(
            "Search Line limits were exceeded, some search paths have been omitted, the applied search line is: {}",
            config.searches.join(" ")
        ));
    }
    messages
}

fn cluster_first(pod: &Pod, cluster: &ClusterDns, host: &DnsConfig) -> DnsConfig {
    let domain = &cluster.domain;
    let mut searches = Vec::new();
    if !domain.is_empty() {
        searches.push(format!("{}.svc.{domain}", spec::namespace(pod)));
        searches.push(format!("svc.{domain}"));
        searches.push(domain.clone());
    }
    append(&mut searches, &host.searches);
    DnsConfig {
        servers: cluster.servers.clone(),
        searches,
        options: vec!["ndots:5".to_owned()],
    }
}

fn append(list: &mut Vec<String>, more: &[String]) {
    for entry in more {
        if !list.contains(entry) {
            list.push(entry.clone());
        }
    }
}

/// The lines of a resolv.conf that count.
pub fn parse_resolv_conf(text: &str) -> DnsConfig {
    let mut config = DnsConfig::default();
    for line in text.lines() {
        let line = line.split(['#', ';']).next().unwrap_or_default();
        let mut words = line.split_whitespace().map(str::to_owned);
        match words.next().as_deref() {
            Some("nameserver") => config.servers.extend(words.next()),
            // The last line of each of these wins.
            Some("search" | "domain") => {
                let words = words.filter(|word| word != ".");
                config.searches = words
                    .map(|word| word.trim_end_matches('.').to_owned())
                    .collect();
            }
            Some("options") => config.options = words.collect(),
            _ => {}
        }
    }
    config
}

/// The pod's host name, and its fully qualified name if it has a subdomain.
pub fn hostname(pod: &Pod, node: &str, domain: &str) -> (String, Option<String>) {
    let spec = spec::spec(pod);
    if let Some(name) = spec
        .hostname_override
        .as_deref()
        .filter(|name| !name.is_empty())
    {
        return (name.to_owned(), None);
    }
    if spec::is_host_network(pod) {
        return (node.to_owned(), None);
    }
    let name = short_hostname(pod);
    let subdomain = spec
        .subdomain
        .as_deref()
        .filter(|subdomain| !subdomain.is_empty());
    let full = subdomain
        .map(|subdomain| format!("{name}.{subdomain}.{}.svc.{domain}", spec::namespace(pod)));
    match full {
        Some(full) if spec.set_hostname_as_fqdn.unwrap_or(false) => (full.clone(), Some(full)),
        full => (name, full),
    }
}

/// The name that a pod of the cluster's network has within its domain.
pub fn short_hostname(pod: &Pod) -> String {
    let name = spec::spec(pod)
        .hostname
        .as_deref()
        .filter(|name| !name.is_empty())
        .unwrap_or(spec::name(pod));
    let name: String = name.chars().take(MAX_HOSTNAME).collect();
    name.trim_end_matches(['-', '.']).to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(spec: serde_json::Value) -> Pod {
        serde_json::from_value(
            json!({"metadata": {"name": "web-1", "namespace": "shop"}, "spec": spec}),
        )
        .expect("a pod")
    }

    fn lines(config: &DnsConfig) -> String {
        format!(
            "{} | {} | {}",
            config.servers.join(","),
            config.searches.join(","),
            config.options.join(",")
        )
    }

    #[test]
    fn policies_decide_who_is_asked() {
        let cluster = ClusterDns {
            servers: vec!["10.96.0.10".to_owned()],
            domain: "cluster.local".to_owned(),
        };
        let host = parse_resolv_conf(
            "# local\nnameserver 192.0.2.53\nsearch corp.example\noptions edns0\n",
        );
        let first = "10.96.0.10 | shop.svc.cluster.local,svc.cluster.local,cluster.local,corp.example | ndots:5";
        let node = "192.0.2.53 | corp.example | edns0";
        let table = [
            (json!({}), first),
            (json!({"dnsPolicy": "ClusterFirst"}), first),
            (
                json!({"dnsPolicy": "ClusterFirst", "hostNetwork": true}),
                node,
            ),
            (
                json!({"dnsPolicy": "ClusterFirstWithHostNet", "hostNetwork": true}),
                first,
            ),
            (json!({"dnsPolicy": "Default"}), node),
            (
                json!({"dnsPolicy": "None", "dnsConfig": {"nameservers": ["1.1.1.1"], "searches": ["x"], "options": [{"name": "ndots", "value": "2"}]}}),
                "1.1.1.1 | x | ndots:2",
            ),
            (
                json!({"dnsConfig": {"options": [{"name": "ndots", "value": "1"}, {"name": "rotate"}]}}),
                "10.96.0.10 | shop.svc.cluster.local,svc.cluster.local,cluster.local,corp.example | ndots:1,rotate",
            ),
        ];
        for (spec, want) in table {
            let (config, warnings) = config(&pod(spec.clone()), &cluster, &host);
            assert_eq!(
                (lines(&config).as_str(), warnings),
                (want, vec![]),
                "{spec}"
            );
        }
        let (config, warnings) = config(&pod(json!({})), &ClusterDns::default(), &host);
        assert_eq!(
            (lines(&config).as_str(), warnings[0].0),
            (node, "MissingClusterDNS")
        );
    }

    #[test]
    fn what_resolvers_would_not_read_is_left_out_and_told() {
        let cluster = ClusterDns {
            servers: vec!["10.96.0.10".to_owned()],
            domain: "cluster.local".to_owned(),
        };
        let servers = json!(["192.0.2.1", "192.0.2.2", "192.0.2.3"]);
        let searches: Vec<String> = (0..40).map(|number| format!("{number}.example")).collect();
        let greedy = pod(json!({"dnsConfig": {"nameservers": servers, "searches": searches}}));
        let (limited, warnings) = config(&greedy, &cluster, &DnsConfig::default());
        assert_eq!(limited.servers, ["10.96.0.10", "192.0.2.1", "192.0.2.2"]);
        assert_eq!(
            (limited.searches.len(), limited.searches[31].as_str()),
            (32, "28.example")
        );
        let said: Vec<&str> = warnings
            .iter()
            .map(|(reason, message)| {
                assert_eq!(*reason, "DNSConfigForming");
                message.split(',').next().unwrap_or_default()
            })
            .collect();
        assert_eq!(
            said,
            [
                "Nameserver limits were exceeded",
                "Search Line limits were exceeded"
            ]
        );
        let long = vec!["a".repeat(1000), "b".repeat(1047), "c".to_owned()];
        let long = pod(
            json!({"dnsPolicy": "None", "dnsConfig": {"nameservers": ["192.0.2.1"], "searches": long}}),
        );
        assert_eq!(
            config(&long, &cluster, &DnsConfig::default())
                .0
                .searches
                .len(),
            2
        );
    }

    #[test]
    fn names_follow_hostname_and_subdomain() {
        let names = |spec| hostname(&pod(spec), "node1", "cluster.local");
        assert_eq!(names(json!({})), ("web-1".to_owned(), None));
        assert_eq!(
            names(json!({"hostNetwork": true})),
            ("node1".to_owned(), None)
        );
        let full = Some("a.b.shop.svc.cluster.local".to_owned());
        assert_eq!(
            names(json!({"hostname": "a", "subdomain": "b"})),
            ("a".to_owned(), full.clone())
        );
        let as_full = json!({"hostname": "a", "subdomain": "b", "setHostnameAsFQDN": true});
        assert_eq!(
            names(as_full),
            ("a.b.shop.svc.cluster.local".to_owned(), full)
        );
        let long = format!("{}-{}", "a".repeat(62), "b".repeat(9));
        assert_eq!(names(json!({"hostname": long})).0, "a".repeat(62));
    }
}
