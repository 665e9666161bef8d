//! The flags of the old cluster, from k3s's annotation of a Node or from kubeadm's static pods.
//! Pure.

use keelson_machine::processes::arguments;
use keelson_objects::meta;
use serde_json::Value;

use crate::import::object::items;

/// k3s writes all of its arguments there, with those of its configuration files.
const NODE_ARGS: &str = "k3s.io/node-args";

/// Each component of Keelson, with the flag of k3s that passes flags on to its counterpart, and the
/// name of kubeadm's static pod.
const COMPONENTS: [(&str, &str, &str); 5] = [
    ("apiserver", "kube-apiserver-arg", "kube-apiserver"),
    (
        "controllers",
        "kube-controller-manager-arg",
        "kube-controller-manager",
    ),
    ("scheduler", "kube-scheduler-arg", "kube-scheduler"),
    ("nodeagent", "kubelet-arg", ""),
    ("nodeproxy", "kube-proxy-arg", ""),
];
/// The fields of a KubeletConfiguration that carry over, with their flags.
const KUBELET_FIELDS: [(&str, &str); 9] = [
    ("allowedUnsafeSysctls", "allowed-unsafe-sysctls"),
    ("cpuManagerPolicy", "cpu-manager-policy"),
    ("evictionHard", "eviction-hard"),
    ("kubeReserved", "kube-reserved"),
    ("maxPods", "max-pods"),
    ("podPidsLimit", "pod-max-pids"),
    ("reservedSystemCPUs", "reserved-cpus"),
    ("seccompDefault", "seccomp-default"),
    ("systemReserved", "system-reserved"),
];
/// The component of k3s's own flags.
pub const K3S: &str = "k3s";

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

impl Flags {
    /// `pods` are static pods or their mirrors, and `kubelet` is a KubeletConfiguration or null.
    pub fn of<'a>(
        node: &Value,
        pods: impl Iterator<Item = &'a Value> + Clone,
        kubelet: &Value,
    ) -> Self {
        if let Some(words) = meta::annotation(node, NODE_ARGS)
            .and_then(|list| serde_json::from_str::<Vec<String>>(list).ok())
        {
            return Self {
                is_k3s: true,
                all: of_k3s(&words),
            };
        }
        let mut all = Vec::new();
        for (component, _, name) in COMPONENTS {
            let Some(pod) = pods
                .clone()
                .find(|pod| meta::label(pod, "component") == Some(name))
            else {
                continue;
            };
            let words = ["command", "args"]
                .into_iter()
                .flat_map(|list| items(pod, &format!("/spec/containers/0/{list}")));
            let flags = words
                .filter_map(Value::as_str)
                .filter(|word| word.starts_with("--"));
            all.extend(flags.map(|flag| Flag::parse(component, flag)));
        }
        for (field, name) in KUBELET_FIELDS
            .into_iter()
            .filter(|(field, _)| !kubelet[field].is_null())
        {
            let value = arguments::text(&kubelet[field]);
            let value = if field == "evictionHard" {
                value.replace('=', "<")
            } else {
                value
            };
            all.push(Flag {
                component: "nodeagent",
                name: name.to_owned(),
                value,
            });
        }
        Self { is_k3s: false, all }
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

/// Parses the flags in k3s's annotation, where a flag and its value are two words.
fn of_k3s(words: &[String]) -> Vec<Flag> {
    let (mut words, mut all) = (words.iter().peekable(), Vec::new());
    while let Some(word) = words.next() {
        let Some(name) = word
            .strip_prefix('-')
            .map(|name| name.trim_start_matches('-'))
        else {
            continue;
        };
        let passes_on = COMPONENTS.iter().find(|(_, flag, _)| *flag == name);
        let value = words
            .next_if(|next| passes_on.is_some() || !next.starts_with('-') && *next != "server");
        all.push(match (passes_on, value) {
            (Some((component, ..)), Some(flag)) => Flag::parse(component, flag),
            (_, Some(value)) => Flag {
                component: K3S,
                name: name.to_owned(),
                value: value.clone(),
            },
            (_, None) => Flag::parse(K3S, name),
        });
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
        let words = "server --cluster-init --kubelet-arg --max-pods=7 --disable traefik --kube-apiserver-arg a=b=c --debug";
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
