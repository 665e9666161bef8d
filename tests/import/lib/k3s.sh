# Lays out k3s's files and objects around upstream's binaries: alpha is the server, and beta an agent. Sourced, not run.
# shellcheck shell=bash disable=SC2154,SC2034

k3s_tls() { echo "$TMPDIR/alpha/var/lib/rancher/k3s/server/tls"; }

# Takes a path without its ending, the name of a CA, a subject and further names. Like k3s's, the certificate is followed by its CA.
issue() {
    local ca usage=clientAuth
    ca=$(k3s_tls)/$2
    [ -z "${4:-}" ] || usage=serverAuth
    openssl ecparam -name prime256v1 -genkey -noout -out "$1.key"
    openssl req -x509 -key "$1.key" -CA "$ca.crt" -CAkey "$ca.key" -subj "$3" -days 365 -addext basicConstraints=critical,CA:FALSE \
        -addext extendedKeyUsage=$usage ${4:+-addext "subjectAltName=$4"} | cat - "$ca.crt" >"$1.crt"
}

# Takes the server's address, and the cluster's and the user's fields. Prints a kubeconfig.
k3s_kubeconfig() {
    cat <<END
apiVersion: v1
kind: Config
clusters:
- name: default
  cluster:
    server: https://$1:6443
    $2
users:
- name: default
  user:
    $3
    $4
contexts:
- name: default
  context: {cluster: default, user: default}
current-context: default
END
}

# Takes a machine, the kubeconfig's path, the server's address, the certificate's path without its ending, and its subject.
k3s_client() {
    issue "$TMPDIR/$1$4" client-ca "$5"
    k3s_kubeconfig "$3" "certificate-authority: ${4%/*}/server-ca.crt" "client-certificate: $4.crt" "client-key: $4.key" >"$TMPDIR/$1$2"
}

write_k3s_server_files() {
    local tls name server=/var/lib/rancher/k3s/server
    tls=$(k3s_tls)
    mkdir -p "$tls" "$tls"/../{cred,db,manifests}
    for name in server client request-header; do
        openssl ecparam -name prime256v1 -genkey -noout -out "$tls/$name-ca.key"
        openssl req -x509 -key "$tls/$name-ca.key" -subj "/CN=k3s-$name-ca@$EPOCHSECONDS" -days 3650 \
            -addext keyUsage=critical,digitalSignature,keyEncipherment,keyCertSign -out "$tls/$name-ca.crt"
    done
    openssl genrsa -traditional -out "$tls/service.key" 2048
    issue "$tls/serving-kube-apiserver" server-ca /CN=kube-apiserver \
        "$(printf 'DNS:%s,' kubernetes{,.default{,.svc{,.cluster.local}}} localhost alpha cluster.test)$(printf 'IP:%s,' 127.0.0.1 198.18.0.{11,12,13,100})IP:10.43.0.1"
    issue "$tls/client-kube-apiserver" client-ca /O=system:masters/CN=system:apiserver
    issue "$tls/client-auth-proxy" request-header-ca /CN=system:auth-proxy
    issue "$tls/client-admin" client-ca /O=system:masters/CN=system:admin
    k3s_client alpha $server/cred/controller.kubeconfig 127.0.0.1 $server/tls/client-controller /CN=system:kube-controller-manager
    k3s_client alpha $server/cred/scheduler.kubeconfig 127.0.0.1 $server/tls/client-scheduler /CN=system:kube-scheduler
    k3s_kubeconfig 127.0.0.1 "certificate-authority-data: $(base64 -w0 "$tls/server-ca.crt")" \
        "client-certificate-data: $(base64 -w0 "$tls/client-admin.crt")" "client-key-data: $(base64 -w0 "$tls/client-admin.key")" >"$kubeconfig"
    put alpha /etc/rancher/k3s/k3s.yaml <"$kubeconfig"
    put alpha /etc/rancher/k3s/config.yaml <<<'write-kubeconfig-mode: "0600"'
}

# Takes a machine, its unit, the server's address, its range for pods, and k3s's arguments. Returns when its Node exists.
start_k3s_node() {
    local agent=/var/lib/rancher/k3s/agent arguments
    # The host's disk may be nearly full.
    arguments=("${@:5}" --kubelet-arg 'eviction-hard=nodefs.available<1Mi' --kubelet-arg image-gc-high-threshold=100)
    mkdir -p "$TMPDIR/$1$agent/images"
    cp "$(k3s_tls)"/{server,client}-ca.crt "$TMPDIR/$1$agent"
    ln "$TMPDIR"/images/*.tar "$TMPDIR/$1$agent/images"
    issue "$TMPDIR/$1$agent/serving-kubelet" server-ca "/CN=$1" "DNS:$1,DNS:localhost,IP:127.0.0.1,IP:$(address "$1")"
    k3s_client "$1" $agent/kubelet.kubeconfig "$3" $agent/client-kubelet "/O=system:nodes/CN=system:node:$1"
    k3s_client "$1" $agent/kubeproxy.kubeconfig "$3" $agent/client-kube-proxy /CN=system:kube-proxy
    configure_runtime "$1" $agent/etc/containerd/config.toml $agent/etc/cni/net.d/10-flannel.conflist docker.io/rancher/mirrored-pause:3.6 "$4"
    put "$1" /etc/rancher/k3s/registries.yaml <<END
mirrors:
  docker.io:
    endpoint:
      - https://mirror.test:5000
END
    on "$1" ln -sf "$rig"/machine/k3s* /usr/local/bin
    install_unit "$1" "$2" /usr/local/bin/k3s "${arguments[@]@Q}"
    on "$1" systemctl start "$2"
    eventually "$1 has registered" kubectl get node "$1"
    kubectl patch node "$1" --field-manager=k3s --patch "$(jq -n --arg name "$1" --arg address "$(address "$1")" '{metadata: {
        finalizers: ["wrangler.cattle.io/node"],
        labels: {"node.kubernetes.io/instance-type": "k3s", "beta.kubernetes.io/instance-type": "k3s"},
        annotations: {"k3s.io/node-args": $ARGS.positional | tojson, "k3s.io/node-env": "{}", "k3s.io/hostname": $name,
            "k3s.io/internal-ip": $address, "flannel.alpha.coreos.com/backend-type": "vxlan"}}}' --args -- "${arguments[@]}")" >/dev/null
}

# Takes the name of an Addon, and creates the objects on standard input as its own.
apply_addon() {
    kubectl annotate --local --namespace= -f - -o json objectset.rio.cattle.io/owner-{name="$1",namespace=kube-system,gvk='k3s.cattle.io/v1, Kind=Addon'} |
        apply --field-manager=deploy@alpha
}

start_k3s() {
    storage=/var/lib/rancher/k3s/storage old_unit=k3s.service
    build_workload_images "$(printf 'docker.io/rancher/%s\n' mirrored-pause:3.6 mirrored-coredns-coredns:1.13.1 \
        local-path-provisioner:v0.0.32 mirrored-library-traefik:3.5.1 klipper-lb:v0.4.13 | paste -sd,)"
    boot alpha
    write_k3s_server_files
    say "Starting k3s"
    start_k3s_node alpha k3s 127.0.0.1 10.42.0.0/24 server --tls-san cluster.test --kubelet-arg max-pods=77
    kubectl label node alpha node-role.kubernetes.io/{control-plane,master}=true >/dev/null

    render k3s-definitions | apply
    render k3s-coredns | apply_addon coredns
    NAMESPACE=kube-system STORAGE=$storage render local-path | apply_addon local-storage
    kubectl wait --for=condition=Established crd --all --timeout=180s >/dev/null
    render k3s-helm-chart | apply_addon traefik
    render k3s-traefik | apply --field-manager=helm
    kubectl patch service traefik -n kube-system --subresource=status --field-manager=k3s \
        --patch "status: {loadBalancer: {ingress: [{ip: $(address alpha)}]}}" >/dev/null
}

# Adds beta to the k3s cluster, with a Deployment `remote` whose volume is there.
add_k3s_agent() {
    say "Adding the agent beta"
    boot beta
    start_k3s_node beta k3s-agent "$(address alpha)" 10.42.1.0/24 agent --server "https://$(address alpha):6443"
    add_file_server remote beta
    await_workloads
}

# Takes k3s's arguments, and starts three servers with an etcd quorum. The unit of beta has another name.
start_three_k3s_servers() {
    local machine started=() number=0 members=alpha=http://198.18.0.11:2380,beta=http://198.18.0.12:2380,gamma=http://198.18.0.13:2380
    local -A units=([alpha]=k3s [beta]=k3s-node [gamma]=k3s)
    build_workload_images docker.io/rancher/mirrored-pause:3.6,docker.io/rancher/mirrored-library-traefik:3.5.1,docker.io/rancher/klipper-lb:v0.4.13,images.test/kube-vip:1
    rm "$TMPDIR/images/postgres.tar"
    boot alpha
    write_k3s_server_files
    put alpha /var/lib/rancher/k3s/server/db/members <<<$members
    for machine in beta gamma; do
        boot $machine
        cp -a "$TMPDIR/alpha/var/lib/rancher" "$TMPDIR/$machine/var/lib"
        put $machine /etc/rancher/k3s/k3s.yaml <"$kubeconfig"
    done
    say "Starting three servers"
    for machine in alpha beta gamma; do
        start_k3s_node $machine "${units[$machine]}" 127.0.0.1 10.42.$number.0/24 server "$@" &&
            kubectl patch node $machine --patch "spec: {podCIDR: 10.42.$number.0/24}" >/dev/null &
        number=$((number + 1))
        started+=($!)
    done
    for machine in "${started[@]}"; do
        wait "$machine"
    done
    kubectl label nodes --all node-role.kubernetes.io/control-plane=true >/dev/null
}
