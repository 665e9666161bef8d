//! The flags of the old cluster, from k3s's annotations of a Node, from kubeadm's static pods, and
//! from the configurations of the kubelet and of kube-proxy. Pure.

use std::collections::BTreeMap;

use keelson_machine::processes::arguments;
use keelson_objects::meta;
use keelson_terminal::{Error, Result};
use serde_json::Value;

pub use super::table::K3S_FLAG as K3S;
use crate::import::object::items;

/// k3s writes all of its arguments there, with those of its configuration files.
const NODE_ARGS: &str = "k3s.io/node-args";
const NODE_ENV: &str = "k3s.io/node-env";
/// The variables of k3s that stand for a flag whose value matters here.
const VARIABLES: [(&str, &str); 4] = [
    ("K3S_RESOLV_CONF", "resolv-conf"),
    ("K3S_SELINUX", "selinux"),
    ("K3S_VPN_AUTH", "vpn-auth"),
    ("K3S_VPN_AUTH_FILE", "vpn-auth-file"),
];
/// What k3s gives to components unless the user says otherwise, where Keelson's default differs.
const K3S_DEFAULTS: [(&str, &str); 2] = [
    ("apiserver", "anonymous-auth=false"),
    (
        "nodeagent",
        "eviction-hard=imagefs.available<5%,nodefs.available<5%",
    ),
];

/// Each component of Keelson, with the flag of k3s that passes flags on to its counterpart, and the
/// name of kubeadm's static pod.
const COMPONENTS: [(&str, &str, &str); 6] = [
    ("apiserver", "kube-apiserver-arg", "kube-apiserver"),
    ("controllers", "kube-controller-arg", ""),
    (
        "controllers",
        "kube-controller-manager-arg",
        "kube-controller-manager",
    ),
    ("scheduler", "kube-scheduler-arg", "kube-scheduler"),
    ("nodeagent", "kubelet-arg", ""),
    ("nodeproxy", "kube-proxy-arg", ""),
];

#[derive(Debug, PartialEq)]
pub struct Flag {
    pub component: &'static str,
    pub name: String,
    pub value: String,
}

#[derive(Debug, Default)]
pub struct Flags {
    pub is_k3s: bool,
    pub all: Vec<Flag>,
}

impl Flag {
    /// Reads `name=value` or `name`, with or without dashes.
    fn parse(component: &'static str, text: &str) -> Self {
        let (name, value) = text.split_once('=').unwrap_or((text, "true"));
        Self {
            component,
            name: name.trim_start_matches('-').to_owned(),
            value: value.to_owned(),
        }
    }
}

/// The settings of a machine that are not in its Node.
#[derive(Default)]
pub struct Sources {
    /// The static pods, or their mirrors.
    pub pods: Vec<Value>,
    /// A KubeletConfiguration, or null.
    pub kubelet: Value,
    /// The command line that kubeadm and the user give to the kubelet.
    pub kubelet_arguments: Vec<String>,
    /// A KubeProxyConfiguration, or null.
    pub proxy: Value,
}

impl Flags {
    pub fn of(node: &Value, sources: &Sources) -> Result<Self> {
        let words = meta::annotation(node, NODE_ARGS);
        let words = words.and_then(|list| serde_json::from_str::<Vec<String>>(list).ok());
        let mut flags = Self {
            is_k3s: words.is_some(),
            all: words.map_or_else(|| of_kubeadm(sources), |words| of_k3s(&words)),
        };
        let environment = meta::annotation(node, NODE_ENV).unwrap_or_default();
        let environment: BTreeMap<String, String> =
            serde_json::from_str(environment).unwrap_or_default();
        for (variable, name) in VARIABLES {
            if let Some(value) = environment.get(variable) {
                flags.add_default(K3S, &format!("{name}={value}"));
            }
        }
        let kubelet = keelson_kubelet_config::translate(&sources.kubelet)
            .map_err(|error| Error::new(format!("the kubelet's configuration has {error}")))?;
        for flag in kubelet.flags {
            flags.add_default("nodeagent", &flag);
        }
        for field in kubelet.unknown {
            let value = arguments::text(&sources.kubelet[&field]);
            flags.add_default("nodeagent", &format!("{field}={value}"));
        }
        for field in set_fields("", &sources.proxy) {
            flags.add_default("nodeproxy", &field);
        }
        // With that file k3s leaves anonymous requests to it.
        let has_own_authentication = flags.get("apiserver", "authentication-config").is_some();
        for (component, flag) in K3S_DEFAULTS {
            if flags.is_k3s && !(component == "apiserver" && has_own_authentication) {
                flags.add_default(component, flag);
            }
        }
        Ok(flags)
    }

    /// Adds a flag unless the component has one of that name.
    pub fn add_default(&mut self, component: &'static str, text: &str) {
        let flag = Flag::parse(component, text);
        if self.get(component, &flag.name).is_none() {
            self.all.push(flag);
        }
    }

    /// Returns the last value of a flag.
    pub fn get(&self, component: &str, name: &str) -> Option<&str> {
        self.all
            .iter()
            .rfind(|flag| flag.component == component && flag.name == name)
            .map(|flag| flag.value.as_str())
    }

    /// Returns the items of a flag of k3s that may be repeated, and may have commas.
    pub fn list(&self, name: &str) -> Vec<&str> {
        let flags = self
            .all
            .iter()
            .filter(|flag| flag.component == K3S && flag.name == name);
        flags
            .flat_map(|flag| flag.value.split(','))
            .map(str::trim)
            .collect()
    }
}

fn of_kubeadm(sources: &Sources) -> Vec<Flag> {
    let mut all = Vec::new();
    for (component, _, name) in COMPONENTS {
        let mut pods = sources.pods.iter();
        let Some(pod) = pods.find(|pod| meta::label(pod, "component") == Some(name)) else {
            continue;
        };
        let words = ["command", "args"]
            .into_iter()
            .flat_map(|list| items(pod, &format!("/spec/containers/0/{list}")));
        let flags = words.filter_map(Value::as_str).filter(|word| is_flag(word));
        all.extend(flags.map(|flag| Flag::parse(component, flag)));
    }
    let mut words = sources.kubelet_arguments.iter().peekable();
    while let Some(word) = words.next() {
        let mut flag = Flag::parse("nodeagent", word);
        if let Some(value) = words.next_if(|next| !is_flag(next)) {
            flag.value.clone_from(value);
        }
        all.push(flag);
    }
    all
}

/// Returns `PATH=VALUE` for each field that has more than the zero value, which kubeadm writes for
/// all that it leaves to kube-proxy.
fn set_fields(path: &str, value: &Value) -> Vec<String> {
    if let Some(fields) = value.as_object() {
        let of_field = |(name, value)| set_fields(&format!("{path}.{name}"), value);
        return fields.iter().flat_map(of_field).collect();
    }
    let (path, text) = (path.trim_start_matches('.'), arguments::text(value));
    // This field is true unless it is set.
    let zero = if path == "iptables.localhostNodePorts" {
        "true"
    } else {
        "false"
    };
    let is_set = !["", "0", "0s", zero].contains(&text.as_str());
    Vec::from_iter(is_set.then(|| format!("{path}={text}")))
}

/// Returns false for a value, which may be a negative number.
fn is_flag(word: &str) -> bool {
    let rest = word.strip_prefix('-');
    rest.is_some_and(|rest| !rest.starts_with(|it: char| it.is_ascii_digit()))
}

/// Parses k3s's annotation. That has split each word which begins with a dash at its first `=`
/// (`pkg/nodeconfig`), so `--kubelet-arg --max-pods=7` is three words there.
fn of_k3s(words: &[String]) -> Vec<Flag> {
    let is_value = |word: &&String| !is_flag(word) && !["server", "agent"].contains(&word.as_str());
    let (mut words, mut all) = (words.iter().peekable(), Vec::new());
    while let Some(word) = words.next() {
        if !is_flag(word) {
            continue;
        }
        let mut flag = Flag::parse(K3S, word);
        let mut may_have_value = true;
        if flag.name.ends_with("-arg") {
            let Some(passed_on) = words.next() else { break };
            if let Some((component, ..)) = COMPONENTS.iter().find(|it| it.1 == flag.name) {
                flag = Flag::parse(component, passed_on);
            }
            may_have_value = is_flag(passed_on) && !passed_on.contains('=');
        }
        if let Some(value) = words.next_if(|next| may_have_value && is_value(next)) {
            flag.value.clone_from(value);
        }
        all.push(flag);
    }
    all
}

#[cfg(test)]
mod tests {
    use rand::seq::IndexedRandom as _;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn k3s_passes_flags_on_with_or_without_dashes() {
        let words = "server --cluster-init --kubelet-arg --max-pods=7 --disable traefik --kube-apiserver-arg a=b=c \
            --kube-apiserver-arg --anonymous-auth false --kubelet-arg --pod-max-pids -1 \
            --etcd-arg --election-timeout=5000 --debug";
        let flags = of_k3s(&Vec::from_iter(words.split(' ').map(str::to_owned)));
        let shown = Vec::from_iter(
            flags
                .iter()
                .map(|it| format!("{} {}={}", it.component, it.name, it.value)),
        );
        let expected = [
            "k3s cluster-init=true",
            "nodeagent max-pods=7",
            "k3s disable=traefik",
            "apiserver a=b=c",
            "apiserver anonymous-auth=false",
            "nodeagent pod-max-pids=-1",
            "k3s etcd-arg=true",
            "k3s debug=true",
        ];
        assert_eq!(shown, expected);
    }

    #[test]
    fn any_words_are_read_and_no_flag_is_made_up() {
        const WORDS: [&str; 8] = ["--kubelet-arg", "--a", "-", "--", "a=b", "=", "", "é"];
        let mut random = rand::rngs::StdRng::seed_from_u64(110);
        for _ in 0..2000 {
            let count = random.random_range(0..7);
            let words = Vec::from_iter(
                (0..count)
                    .filter_map(|_| WORDS.choose(&mut random))
                    .map(|word| (*word).to_owned()),
            );
            assert!(
                of_k3s(&words).len() <= words.iter().filter(|word| word.starts_with('-')).count(),
                "{words:?}"
            );
        }
    }
}
