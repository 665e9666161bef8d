use super::*;

/// What a machine's settings become.
struct Carried {
    root: tempfile::TempDir,
    config: Value,
    repeated: Vec<String>,
    report: Report,
}

impl Carried {
    fn losses(&self) -> Vec<&str> {
        self.report.losses.keys().map(String::as_str).collect()
    }

    fn kept_file(&self, name: &str) -> String {
        let directory = record::directory(&Layout::new(self.root.path()));
        files::text(&directory.join(name)).unwrap_or_default()
    }
}

/// Without `machine`, which has paths with their content, the import is to a new machine. Binaries
/// that succeed or fail stand in for the components' check of their flags.
fn carried(node: &Value, objects: &[Object], machine: &[(&str, &str)]) -> Result<Carried> {
    let root = tempfile::tempdir().expect("a directory");
    let layout = Layout::new(root.path());
    for (path, text) in machine {
        files::write(&root.path().join(path), text.as_bytes(), 0o600)?;
    }
    for (component, binary) in [
        ("nodeagent", "true"),
        ("apiserver", "true"),
        ("scheduler", "false"),
    ] {
        std::os::unix::fs::symlink(format!("/bin/{binary}"), root.path().join(component))
            .expect("a link");
    }
    let (old, mut report) = (Old::find(&layout, None).ok(), Report::default());
    let mut settings = Settings::of_machine(
        &layout,
        root.path(),
        old.as_ref(),
        node,
        objects,
        &mut report,
    )?;
    settings.add_cluster(node, objects, Vec::new(), &mut report)?;
    settings.write()?;
    let (config, repeated) = (files::yaml(&layout.config_file())?, settings.repeated);
    Ok(Carried {
        root,
        config,
        repeated,
        report,
    })
}

/// `words` are those of the annotation, in a cluster of the nodes `a` and `b`.
fn of_k3s(words: &str, machine: &[(&str, &str)]) -> Result<Carried> {
    let arguments = json!(Vec::from_iter(words.split_whitespace())).to_string();
    let nodes = ["a", "b"].map(|name| Object {
        resource: "nodes".to_owned(),
        value: json!({ "apiVersion": "v1", "metadata": { "name": name, "annotations": { "k3s.io/node-args": arguments } } }),
    });
    let installed = [("var/lib/rancher/k3s/agent/kubelet.kubeconfig", "")];
    carried(&nodes[0].value, &nodes, &[&installed, machine].concat())
}

#[test]
fn the_defaults_of_k3s_carry_over_and_lose_nothing() -> Result<()> {
    let defaults = "evictionHard: {imagefs.available: 5%, nodefs.available: 5%}\naddress: 0.0.0.0\n\
        evictionMinimumReclaim: {nodefs.available: 10%}\nclusterDNS: [10.43.0.10]\nmemorySwap: {}";
    let machine = [
        (
            "var/lib/rancher/k3s/agent/etc/kubelet.conf.d/00-k3s-defaults.conf",
            defaults,
        ),
        ("var/lib/rancher/k3s/agent/etc/containerd/config.toml", ""),
        ("var/lib/rancher/k3s/server/manifests/traefik.yaml", ""),
    ];
    for machine in [&machine[..], &[]] {
        let carried = of_k3s("server", machine)?;
        assert_eq!(carried.losses(), [""; 0]);
        assert_eq!(
            carried.config["apiserver"],
            json!({ "anonymous-auth": false })
        );
        assert_eq!(
            carried.config["nodeproxy"]["nodeport-addresses"],
            "0.0.0.0/0,::/0"
        );
        let eviction = "imagefs.available<5%,nodefs.available<5%";
        assert_eq!(
            carried.config["nodeagent"],
            json!({ "default-reserved-memory": "0", "eviction-hard": eviction })
        );
    }
    Ok(())
}

#[test]
fn each_setting_of_k3s_is_carried_over_or_moot_or_lost() -> Result<()> {
    let words = "server --disable traefik,servicelb,coredns --flannel-backend wireguard-native \
        --kubelet-arg max-pods=7 --kube-scheduler-arg odd=1 --etcd-s3 --etcd-s3-bucket b \
        --cluster-cidr 10.1.0.0/16 --token ******** --selinux false --node-of-tomorrow 1 \
        --kube-apiserver-arg claim=a=1 --kube-apiserver-arg claim=b=2 --bind-address 10.0.0.1 \
        --tls-san a --tls-san b,api.test";
    let vip = "{kind: Pod, spec: {containers: [{image: kube-vip:1, env: [{name: address, value: 10.0.0.9}, \
        {name: cp_enable, value: 'true'}, {name: vip_arp, value: 'true'}]}]}}";
    let carried = of_k3s(
        words,
        &[
            (
                "etc/systemd/system/k3s-node.service",
                "[Service]\nExecStart=/usr/local/bin/k3s \\\n server",
            ),
            (
                "etc/systemd/system/k3s-node.service.env",
                "K3S_TOKEN='x'\nHTTPS_PROXY='http://proxy:3128'\n",
            ),
            (
                "var/lib/rancher/k3s/agent/etc/kubelet.conf.d/20-own/a.conf",
                "{maxPods: 9, podPidsLimit: 99}",
            ),
            (
                "var/lib/rancher/k3s/agent/etc/containerd/config-v3.toml.tmpl",
                "x",
            ),
            (
                "var/lib/rancher/k3s/agent/pod-manifests/own.yaml",
                "kind: Pod",
            ),
            ("var/lib/rancher/k3s/agent/pod-manifests/vip.yaml", vip),
            ("var/lib/rancher/k3s/server/manifests/own.yaml", ""),
        ],
    )?;
    for (pointer, expected) in [
        ("/cluster-cidr", json!("10.1.0.0/16")),
        ("/service-cidr", json!("10.43.0.0/16")),
        ("/disable", json!(["dns", "load-balancer"])),
        ("/encrypt-network", json!(true)),
        ("/nodeagent/max-pods", json!("7")),
        ("/nodeagent/pod-max-pids", json!("99")),
        ("/proxy", json!({ "https": "http://proxy:3128" })),
        ("/tls-san", json!(["a", "api.test"])),
        ("/virtual-ip", json!("10.0.0.9")),
    ] {
        assert_eq!(
            carried.config.pointer(pointer),
            Some(&expected),
            "{pointer}"
        );
    }
    assert_eq!(
        carried.repeated,
        [
            "--flag=apiserver=--claim=a=1",
            "--flag=apiserver=--claim=b=2"
        ]
    );
    assert_eq!(carried.kept_file("static-pods/own.yaml"), "kind: Pod");
    assert_eq!(carried.kept_file("static-pods/vip.yaml"), "");
    let lost = [
        "bind-address",
        "containerd-config",
        "etcd-s3",
        "manifests",
        "node-of-tomorrow",
        "scheduler/odd",
    ];
    assert_eq!(carried.losses(), lost);
    let lost = lost.map(str::to_owned);
    assert!(carried.report.require_accepted(&lost).is_ok());
    assert!(carried.report.require_accepted(&lost[1..]).is_err());
    Ok(())
}

#[test]
fn registries_mean_what_they_did() -> Result<()> {
    let registries = "\u{feff}mirrors:\r\n  docker.io: {endpoint: [m.test/v2/hub, 'localhost:5000']}\r\n  \
        quay.io: {endpoint: [m.test], rewrite: {a: b}}\r\n  '*':\r\nconfigs:\r\n  \
        m.test: {auth: {username: me, password: 1234}, tls: {insecure_skip_verify: true}}\r\n";
    let machine = [("etc/rancher/k3s/registries.yaml", registries)];
    let mirrors = "\n[host.\"https://m.test/v2/hub\"]\nskip_verify = true\noverride_path = true\n\
        \n[host.\"http://localhost:5000/v2\"]\n";
    for (words, server) in [
        ("server", "https://registry-1.docker.io/v2"),
        (
            "server --disable-default-registry-endpoint",
            "http://localhost:5000/v2",
        ),
    ] {
        let carried = of_k3s(words, &machine)?;
        let file = |host| carried.kept_file(&format!("certs.d/{host}/hosts.toml"));
        assert_eq!(
            file("docker.io"),
            format!("server = \"{server}\"\n{mirrors}")
        );
        assert_eq!(
            file("m.test"),
            "server = \"https://m.test/v2\"\nskip_verify = true\n"
        );
        assert_eq!(file("_default") + &file("quay.io"), "");
        let lost = words.split(" --").skip(1).chain(["registry-rewrites"]);
        assert_eq!(carried.losses(), Vec::from_iter(lost));
        let credentials = Layout::new(carried.root.path())
            .node_state("a")
            .join("agent/config.json");
        assert_eq!(
            files::yaml(&credentials)?["auths"]["m.test"]["auth"],
            "bWU6MTIzNA=="
        );
    }
    Ok(())
}

#[test]
fn kubeadm_keeps_its_own_flags_and_its_cni_plugin() -> Result<()> {
    let command = "kube-apiserver --service-cluster-ip-range=10.96.0.0/12 --authorization-mode=Node,RBAC \
        --anonymous-auth=false --service-account-issuer=https://new \
        --service-account-issuer=https://former --audit-policy-file=/etc/hosts";
    let metadata = json!({ "namespace": "kube-system", "name": "cilium", "labels": { "component": "kube-apiserver" } });
    let spec = json!({ "containers": [{ "command": Vec::from_iter(command.split(' ')) }] });
    let objects = [("pods", "v1"), ("daemonsets", "apps/v1")].map(|(resource, version)| Object {
        resource: resource.to_owned(),
        value: json!({ "apiVersion": version, "metadata": metadata, "spec": spec }),
    });
    let carried = carried(&json!({ "metadata": { "name": "a" } }), &objects, &[])?;
    let expected = json!({ "anonymous-auth": false, "service-account-issuer": "https://new" });
    assert_eq!(carried.config["apiserver"], expected);
    assert_eq!(
        carried.config["disable"],
        json!(["cni", "network-policy", "services", "load-balancer"])
    );
    assert_eq!(
        carried.losses(),
        [
            "apiserver/audit-policy-file",
            "apiserver/service-account-issuer"
        ]
    );
    Ok(())
}
