//! What becomes of each setting of the old cluster. The names of k3s are those of its
//! `pkg/cli/cmds` at v1.38.
//!
//! A row has patterns with spaces between them, and the first row that matches counts. A pattern
//! is `NAME`, `NAME=VALUE`, or the beginning of a name with `*`. The first word of a row is also
//! the name by which the user accepts its loss.

use Fate::{Carried, Changed, Lost, Moot, OfAgent};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fate {
    /// Another part of the import reads it, or it is in an object that is kept.
    Carried,
    /// It becomes the node agent's flag of the same name.
    OfAgent,
    /// It has no effect here, for this reason.
    Moot(&'static str),
    /// It is dropped, with this small effect, which the report names.
    Changed(&'static str),
    /// It stops the import until the user accepts its loss. The text says what to do.
    Lost(&'static str),
}

type Table = &'static [(&'static str, Fate)];

const OWN_IDENTITIES: Fate = Moot("Keelson issues its components' identities");
const OWN_STORE: Fate = Moot("the objects move into the built-in store");
const OWN_METRICS: Fate =
    Changed("metrics have other ports, and need a token; see the manual on monitoring");
const OWN_LOGS: Fate = Moot("`keelson logs` shows the logs");
const OWN_TUNING: Fate = Moot("it tunes the inside of a component that is replaced");
const ALL_ADDRESSES: Fate =
    Lost("Keelson listens on all addresses, so close the others with a firewall");
const USUAL_PORT: Fate = Lost("the API listens on port 6443, so kubeconfigs need that port");

/// The flags of `k3s server` and `k3s agent`.
const K3S: Table = &[
    (
        "advertise-address cluster-cidr cluster-dns cluster-domain config c data-dir d \
         disable disable-default-registry-endpoint disable-kube-proxy disable-network-policy \
         flannel-backend flannel-external-ip flannel-iface node-external-ip node-ip i node-label \
         node-name node-taint private-registry service-cidr service-node-port-range tls-san \
         with-node-id https-listen-port=6443 advertise-port=6443 snapshotter=overlayfs",
        Carried,
    ),
    (
        "default-runtime image-credential-provider-bin-dir image-credential-provider-config \
         resolv-conf snapshotter=native",
        OfAgent,
    ),
    (
        "agent-token agent-token-file apiserver-lb-policy cluster-init disable-apiserver-lb \
         lb-server-port server s supervisor-port token t token-file",
        Moot("machines join by `keelson token create`"),
    ),
    (
        "cluster-reset cluster-reset-restore-path datastore-cafile datastore-certfile \
         datastore-endpoint datastore-keyfile etcd-arg kine-tls",
        OWN_STORE,
    ),
    (
        "disable-apiserver disable-controller-manager disable-etcd apiserver-port \
         apiserver-bind-address",
        Moot("each server runs the whole control plane"),
    ),
    (
        "disable-cloud-controller kube-cloud-controller-arg kube-cloud-controller-manager-arg",
        Moot("there is no built-in cloud controller"),
    ),
    (
        "disable-helm-controller helm-controller-arg helm-job-image",
        Moot("there is no built-in Helm controller"),
    ),
    (
        "airgap-extra-registry pause-image servicelb-namespace system-default-registry",
        Moot("Keelson's own parts need no images and no pods"),
    ),
    (
        "write-kubeconfig o write-kubeconfig-group write-kubeconfig-mode write-kubeconfig-name",
        Moot("old kubeconfigs keep working, and `keelson kubeconfig` prints a new one"),
    ),
    (
        "etcd-disable-snapshots etcd-snapshot-compress etcd-snapshot-name \
         etcd-snapshot-reconcile-interval etcd-snapshot-restrictions",
        Moot("Keelson makes local backups of its own"),
    ),
    (
        "secrets-encryption secrets-encryption-provider",
        Moot("Secrets are always encrypted"),
    ),
    ("alsologtostderr debug log l v vmodule", OWN_LOGS),
    (
        "enable-pprof etcd-expose-metrics supervisor-metrics",
        OWN_METRICS,
    ),
    ("prefer-bundled-bin protect-kernel-defaults", OWN_TUNING),
    ("bind-address=0.0.0.0 bind-address=::", Carried),
    (
        "egress-selector-mode",
        Moot("the API server finds its way to pods and nodes"),
    ),
    (
        "embedded-registry",
        Lost("nodes take layers from each other, but only while the image's registry responds"),
    ),
    (
        "flannel-ipv6-masq",
        Moot("pods' IPv6 traffic leaves under the node's address"),
    ),
    (
        "tls-san-security",
        Moot("no client can add a name to the certificate"),
    ),
    ("bind-address", ALL_ADDRESSES),
    ("https-listen-port advertise-port", USUAL_PORT),
    (
        "etcd-s3 etcd-s3-*",
        Lost("afterwards, schedule backups to the bucket with `keelson backup --every`"),
    ),
    (
        "etcd-snapshots etcd-snapshot-dir etcd-snapshot-retention etcd-snapshot-schedule-cron",
        Lost("afterwards, set the place and the times with `keelson backup --every`"),
    ),
    (
        "default-local-storage-path",
        Lost("all volumes move to /var/lib/keelson, so mount that disk there first"),
    ),
    (
        "container-runtime-endpoint docker image-service-endpoint snapshotter",
        Lost("Keelson runs a containerd of its own, with overlayfs"),
    ),
    (
        "flannel-conf flannel-cni-conf",
        Lost("the built-in network replaces Flannel; `pod-mtu` lowers its MTU"),
    ),
    (
        "vpn-auth vpn-auth-file",
        Lost("Keelson joins no VPN; its own encrypted network reaches nodes behind NAT"),
    ),
    (
        "node-external-dns node-internal-dns",
        Lost("a Node lists only its addresses and its host name"),
    ),
    (
        "node-registration-restrictions",
        Lost("whoever has a token can join with any address"),
    ),
    (
        "servicelb-blocked-ports",
        Lost("a load balancer gets every port on which no process of the node listens"),
    ),
    (
        "disable-scheduler",
        Lost("the built-in scheduler always runs"),
    ),
    ("disable-agent", Lost("each server is a node too; taint it")),
    (
        "nonroot-devices",
        Lost("devices keep the owner that they have on the node"),
    ),
    ("rootless", Lost("Keelson runs as root")),
    (
        "selinux",
        Lost("Keelson gives containers no SELinux labels"),
    ),
];

/// The flags that any of Kubernetes' components may have. A flag that is in no table is given to
/// Keelson's component if that accepts it.
const OF_ALL: Table = &[
    (
        "authentication-kubeconfig authorization-kubeconfig bootstrap-kubeconfig cert-dir \
         client-ca-file kubeconfig requestheader-* tls-cert-file tls-private-key-file",
        OWN_IDENTITIES,
    ),
    (
        "profiling=false tls-cipher-suites tls-min-version=VersionTLS12",
        Moot("Keelson has no profiling endpoint, and only strong ciphers of TLS 1.2 and 1.3"),
    ),
    (
        "flex-volume-plugin-dir volume-plugin-dir volumePluginDir",
        Moot("there are no FlexVolume drivers"),
    ),
    (
        "feature-gates featureGates*",
        Lost("Keelson has no feature gates; check these against its differences from upstream"),
    ),
    ("logging-format vmodule", OWN_LOGS),
    ("kube-api-burst kube-api-qps leader-elect", OWN_TUNING),
];

const APISERVER: Table = &[
    (
        "advertise-address allow-privileged=true authorization-mode=Node,RBAC \
         bind-address=0.0.0.0 bind-address=:: enable-admission-plugins=NodeRestriction \
         secure-port=6443 service-account-issuer=https://kubernetes.default.svc.cluster.local \
         service-account-key-file service-account-signing-key-file service-cluster-ip-range \
         service-node-port-range service-account-lookup=true \
         service-account-extend-token-expiration=false",
        Carried,
    ),
    ("etcd-*", OWN_STORE),
    (
        "enable-bootstrap-token-auth kubelet-certificate-authority kubelet-client-certificate \
         kubelet-client-key proxy-client-cert-file proxy-client-key-file",
        OWN_IDENTITIES,
    ),
    (
        "enable-aggregator-routing kubelet-preferred-address-types",
        Moot("the API server finds its way to pods and nodes"),
    ),
    (
        "encryption-provider-config*",
        Moot("Secrets are always encrypted"),
    ),
    ("bind-address", ALL_ADDRESSES),
    ("secure-port", USUAL_PORT),
];

const CONTROLLERS: Table = &[
    (
        "allocate-node-cidrs cluster-cidr controllers=*,bootstrapsigner,tokencleaner \
         node-cidr-mask-size* service-cluster-ip-range cluster-name",
        Carried,
    ),
    (
        "cluster-signing-cert-file cluster-signing-key-file root-ca-file \
         service-account-private-key-file use-service-account-credentials",
        OWN_IDENTITIES,
    ),
    ("bind-address=127.0.0.1", Carried),
    ("bind-address secure-port", OWN_METRICS),
];

const SCHEDULER: Table = &[
    ("bind-address=127.0.0.1", Carried),
    ("bind-address secure-port", OWN_METRICS),
    (
        "config",
        Lost("the scheduler has one profile, which cannot be changed"),
    ),
];

/// The kubelet's flags, and the fields of its configuration that are no flags of the agent.
const NODEAGENT: Table = &[
    (
        "address=0.0.0.0 address=:: anonymous-auth=false authentication-token-webhook=true \
         authorization-mode=Webhook cluster-dns cluster-domain config config-dir \
         hostname-override node-ip node-labels pod-manifest-path port=10250 read-only-port=0 \
         readOnlyPort=0 register-with-taints root-dir=/var/lib/kubelet",
        Carried,
    ),
    (
        "rotate-certificates rotate-server-certificates serverTLSBootstrap",
        OWN_IDENTITIES,
    ),
    (
        "client-ca-file container-runtime-endpoint healthz-bind-address=127.0.0.1 \
         healthz-bind-address=::1 healthz-port=10248 tls-cert-file tls-private-key-file",
        Carried,
    ),
    ("healthz-bind-address healthz-port", OWN_METRICS),
    (
        "eviction-minimum-reclaim evictionMinimumReclaim",
        Changed("evictions end as soon as the node is above its threshold"),
    ),
    (
        "cgroup-driver event-burst event-qps fail-swap-on kubelet-cgroups kubeletCgroups \
         make-iptables-util-chains pod-infra-container-image protect-kernel-defaults \
         protectKernelDefaults registry-burst registry-qps runtime-cgroups \
         runtime-request-timeout serialize-image-pulls streaming-connection-idle-timeout",
        OWN_TUNING,
    ),
    ("address", ALL_ADDRESSES),
    ("port", Lost("the agent listens on port 10250")),
    (
        "root-dir",
        Lost("pods' files are in /var/lib/keelson, and CSI drivers need /var/lib/kubelet"),
    ),
];

/// The flags of kube-proxy, and the fields of its configuration.
const NODEPROXY: Table = &[
    (
        "apiVersion bindAddress clientConnection.* cluster-cidr clusterCIDR hostname-override \
         hostnameOverride kind nodePortAddresses nodeport-addresses",
        Carried,
    ),
    ("mode proxy-mode", Moot("the proxy always uses nftables")),
    (
        "healthz-bind-address healthzBindAddress metrics-bind-address metricsBindAddress",
        OWN_METRICS,
    ),
    ("logging.*", OWN_LOGS),
    (
        "configSyncPeriod conntrack-* conntrack.* iptables.masqueradeBit iptables.minSyncPeriod \
         iptables.syncPeriod ipvs-scheduler=rr ipvs-strict-arp ipvs.minSyncPeriod \
         ipvs.scheduler=rr ipvs.strictARP ipvs.syncPeriod nftables.masqueradeBit \
         nftables.minSyncPeriod nftables.syncPeriod oomScoreAdj",
        OWN_TUNING,
    ),
];

/// The entries of `agent/etc` in k3s's data directory, and of `containerd` below it.
const K3S_FILES: Table = &[
    (
        "cni containerd containerd/certs.d containerd/config.toml crictl.yaml flannel k3s-* \
         kubelet.conf.d resolv.conf",
        Carried,
    ),
    (
        "containerd-config containerd/config-v3.toml* containerd/config.toml.*",
        Lost(
            "Keelson writes containerd's configuration; it finds runsc, and takes other `runtimes` in config.yaml",
        ),
    ),
];

/// The entries of `server/manifests` that k3s puts there. Their objects are kept or replaced.
const K3S_MANIFESTS: Table = &[(
    "ccm.yaml coredns.yaml gateway-api-crd.yaml local-storage.yaml metrics-server \
     rolebindings.yaml runtimes.yaml traefik.yaml",
    Carried,
)];

/// The tables of k3s's own flags, files and packaged manifests. The others have the names of
/// Keelson's components.
pub const K3S_FLAG: &str = "k3s";
pub const K3S_FILE: &str = "file";
pub const K3S_MANIFEST: &str = "manifest";

/// Returns the fate of a setting, and the first name in its row, by which a loss is accepted.
pub fn find(table: &str, name: &str, value: &str) -> Option<(Fate, &'static str)> {
    let tables: &[Table] = match table {
        K3S_FLAG => &[K3S],
        K3S_FILE => &[K3S_FILES],
        K3S_MANIFEST => &[K3S_MANIFESTS],
        "apiserver" => &[APISERVER, OF_ALL],
        "controllers" => &[CONTROLLERS, OF_ALL],
        "scheduler" => &[SCHEDULER, OF_ALL],
        "nodeagent" => &[NODEAGENT, OF_ALL],
        "nodeproxy" => &[NODEPROXY, OF_ALL],
        _ => &[],
    };
    let matches = |pattern: &str| match (pattern.split_once('='), pattern.strip_suffix('*')) {
        (Some(pair), _) => pair == (name, value),
        (_, Some(start)) => name.starts_with(start),
        _ => pattern == name,
    };
    let mut rows = tables.iter().copied().flatten();
    let (patterns, fate) = rows.find(|(patterns, _)| patterns.split(' ').any(matches))?;
    Some((*fate, patterns.split(' ').next()?))
}
