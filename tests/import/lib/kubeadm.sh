# Makes alpha a cluster of one node with the real kubeadm. Sourced, not run.
# shellcheck shell=bash disable=SC2154,SC2034

start_kubeadm() {
    local version pause component archive
    storage=/opt/local-path-provisioner old_unit=kubelet.service
    version=$("$UPSTREAM_BINARIES/kubeadm" version -o short)
    pause=$("$UPSTREAM_BINARIES/kubeadm" config images list --kubernetes-version "$version" | grep /pause:)
    build_workload_images "$pause,registry.k8s.io/coredns/coredns:v1.12.1,docker.io/rancher/local-path-provisioner:v0.0.32"
    for component in kube-apiserver kube-controller-manager kube-scheduler; do
        build_image $component "registry.k8s.io/$component:$version" "$UPSTREAM_BINARIES/$component"
    done
    build_image kube-proxy "registry.k8s.io/kube-proxy:$version" "$UPSTREAM_BINARIES/kube-proxy" \
        /usr/sbin/ip{,6}tables{,-save,-restore} /usr/lib/*/xtables
    build_image etcd "registry.k8s.io/etcd:$(etcd_version)" /usr/bin/etcd

    boot alpha
    configure_runtime alpha /etc/containerd/config.toml /etc/cni/net.d/10-bridge.conflist "$pause" 10.244.0.0/24
    install_unit alpha containerd containerd
    on alpha systemctl start containerd
    eventually "containerd responds" on alpha ctr version
    for archive in "$TMPDIR"/images/*.tar; do
        on alpha ctr --namespace k8s.io images import "$archive" >/dev/null
    done
    rm "$TMPDIR"/images/{kube-*,etcd}.tar

    install_unit alpha kubelet kubelet --config=/var/lib/kubelet/config.yaml \
        --kubeconfig=/etc/kubernetes/kubelet.conf --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf
    # Debian's etcd is too old for /livez and /readyz.
    put alpha /root/patches/etcd.json < <(jq -n '{httpGet: {path: "/health"}} as $probe |
        {spec: {containers: [{name: "etcd", livenessProbe: $probe, readinessProbe: $probe, startupProbe: $probe}]}}')
    VERSION=$version ETCD_VERSION=$(etcd_version) render kubeadm-init | put alpha /root/kubeadm.yaml
    say "kubeadm init"
    on alpha kubeadm init --config /root/kubeadm.yaml --ignore-preflight-errors=all &>"$TMPDIR/alpha/var/log/kubeadm.log" ||
        die "$(<"$TMPDIR/alpha/var/log/kubeadm.log")"$'\n'"kubeadm init failed"
    on alpha cat /etc/kubernetes/admin.conf >"$kubeconfig"

    kubectl patch deployment coredns -n kube-system --type=json --patch-file=/dev/stdin >/dev/null <<END
- {op: replace, path: /spec/template/spec/containers/0/args, value: []}
- {op: remove, path: /spec/template/spec/containers/0/livenessProbe}
- {op: remove, path: /spec/template/spec/containers/0/readinessProbe}
END
    kubectl create namespace local-path-storage >/dev/null
    NAMESPACE=local-path-storage STORAGE=$storage render local-path | apply
}

etcd_version() { etcd --version | sed -n 's/^etcd Version: \(.*\)/\1-0/p'; }
