//! What corresponds to the settings of k3s, for those who bring their `config.yaml` along.

/// Keys of k3s, each with what to do. A key that ends in `*` stands for all that begin so.
const KEYS: [(&str, &str); 28] = [
    (
        "agent-token*",
        "remove it: `keelson token create` prints the command with which a machine joins",
    ),
    (
        "cluster-init",
        "remove it: every cluster can take more servers",
    ),
    (
        "data-dir",
        "remove it, and mount the disk at /var/lib/keelson",
    ),
    ("datastore-*", "remove it: the store is always built in"),
    ("debug", "write `v: 4` below a component, such as apiserver"),
    (
        "default-local-storage-path",
        "remove it, and mount the disk at /var/lib/keelson",
    ),
    ("default-runtime", "move it below nodeagent"),
    (
        "disable-cloud-controller",
        "remove it: there is no built-in cloud controller",
    ),
    (
        "disable-helm-controller",
        "remove it: there is no built-in Helm controller",
    ),
    ("disable-kube-proxy", "add `services` to disable"),
    ("disable-network-policy", "add `network-policy` to disable"),
    (
        "embedded-registry",
        "remove it: nodes take layers from each other without it",
    ),
    ("etcd-arg", "write the flags as a mapping below raftstore"),
    (
        "etcd-expose-metrics",
        "remove it: the Service kube-system/etcd leads to the store's metrics",
    ),
    (
        "etcd-*",
        "remove it, and schedule backups: keelson backup DIRECTORY|s3://BUCKET --every 6h",
    ),
    (
        "flannel-backend",
        "for wireguard-native write `encrypt-network: true`, for none add `cni` to disable, and else remove it",
    ),
    ("flannel-iface", "give that interface's address as node-ip"),
    (
        "kube-apiserver-arg",
        "write the flags as a mapping below apiserver",
    ),
    (
        "kube-controller-manager-arg",
        "write the flags as a mapping below controllers",
    ),
    (
        "kube-proxy-arg",
        "write the flags as a mapping below nodeproxy",
    ),
    (
        "kube-scheduler-arg",
        "write the flags as a mapping below scheduler",
    ),
    (
        "kubelet-arg",
        "write the flags as a mapping below nodeagent",
    ),
    (
        "node-label",
        "write the labels as a mapping below node-labels",
    ),
    ("node-taint", "rename it to node-taints"),
    (
        "private-registry",
        "write the mirrors of registries.yaml below registry-mirrors",
    ),
    ("resolv-conf", "move it below nodeagent"),
    (
        "secrets-encryption",
        "remove it: a new cluster encrypts its Secrets",
    ),
    (
        "write-kubeconfig*",
        "remove it: `keelson kubeconfig` prints one",
    ),
];

/// Values of k3s's `disable` that name no part here.
const PARTS: [(&str, &str); 3] = [
    (
        "local-storage",
        "remove it; to do without local volumes, delete the StorageClasses standard and sized",
    ),
    (
        "metrics-server",
        "remove it: the built-in metrics give way when you install metrics-server",
    ),
    ("runtimes", "remove it: Keelson creates no RuntimeClasses"),
];

/// Returns what to do about a key of k3s. That appends to a list with a `+` after the key.
pub fn for_key(key: &str) -> Option<&'static str> {
    let name = key.trim_end_matches('+');
    let matches = |known: &str| {
        known
            .strip_suffix('*')
            .map_or(known == name, |start| name.starts_with(start))
    };
    let appends = (name != key).then_some("write the whole list, without the +");
    KEYS.iter()
        .find(|(known, _)| matches(known))
        .map(|(_, advice)| *advice)
        .or(appends)
}

pub fn for_disabled(part: &str) -> Option<&'static str> {
    PARTS
        .iter()
        .find(|(known, _)| *known == part)
        .map(|(_, advice)| *advice)
}
