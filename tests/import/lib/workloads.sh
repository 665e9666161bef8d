# What a user runs in the old cluster, all in the namespace shop. Sourced, not run.
# shellcheck shell=bash disable=SC2154,SC2120

# The clients run on this machine, with a copy of the old cluster's kubeconfig.
api_machine=alpha
kubeconfig=$TMPDIR/old.kubeconfig
kubectl() { on "$api_machine" kubectl --kubeconfig "$kubeconfig" --namespace shop "$@"; }
helm() { on "$api_machine" helm --kubeconfig "$kubeconfig" --namespace shop "$@"; }
sql() { kubectl exec db-0 -- psql -h /tmp -U postgres -qtAc "$1"; }

# Prints a file of manifests/, with each ${NAME} replaced by that variable of the environment.
render() { jq -Rr 'gsub("\\$\\{(?<name>[A-Z_]+)\\}"; env[.name])' "$rig/manifests/$1.yaml"; }

# Applies standard input, whose objects name their namespaces.
apply() { kubectl apply --namespace= -f - "$@" >/dev/null; }

# Takes k3s or kubeadm. CONFIG_MAPS adds so many ConfigMaps, for measurements.
start_old_cluster() {
    layout=$1
    say "Building the images and the machine alpha"
    "start_$layout"
    say "Starting the workloads"
    kubectl create namespace shop >/dev/null
    eventually "the namespace has its ServiceAccount" kubectl get serviceaccount default
    render shop | apply
    provision data-db-0 local alpha
    add_file_server files alpha
    helm install web "$rig/chart" >/dev/null
    add_widgets
    await_workloads
    kubectl wait --for=condition=Complete job/once --timeout=180s >/dev/null
    sql 'create table orders (id serial primary key)'
    add_rows
    kubectl create token reader --duration=24h >"$TMPDIR/bound.token"
    kubectl get secret reader-token -o 'go-template={{.data.token | base64decode}}' >"$TMPDIR/legacy.token"
    [ -z "${CONFIG_MAPS:-}" ] || add_config_maps "$CONFIG_MAPS"
    say "The $layout cluster runs"
}

# Takes a claim, the kind of volume (local or hostPath) and a machine. Does what Rancher's provisioner would.
provision() {
    local uid directory source
    eventually "the claim $1 exists" kubectl get pvc "$1"
    uid=$(kubectl annotate pvc "$1" volume.kubernetes.io/selected-node="$3" -o 'jsonpath={.metadata.uid}')
    directory=$storage/pvc-${uid}_shop_$1
    on "$3" install -d -m 777 "$directory"
    source="local: {path: $directory}"
    [ "$2" = local ] || source="hostPath: {path: $directory, type: DirectoryOrCreate}"
    CLAIM=$1 CLAIM_UID=$uid SOURCE=$source NODE=$3 render volume | apply
}

# Takes a name and a machine. The pod serves its volume over HTTP, and the volume's page holds that name.
add_file_server() {
    NAME=$1 render file-server | apply
    provision "$1" hostPath "$2"
    on "$2" sh -c "cd $storage/*_shop_$1 && echo $1 >index.html && install -m 600 /dev/null private"
}

# Adds a CustomResourceDefinition with its webhooks, and a Widget that has a status and owns a Secret.
add_widgets() {
    local tls=$TMPDIR/webhook
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout "$tls.key" -out "$tls.crt" -subj /CN=webhook \
        -addext subjectAltName=DNS:webhook.shop.svc 2>/dev/null
    kubectl create secret generic webhook --from-file="$tls.key" --from-file="$tls.crt" --from-file="$rig/webhook.py" >/dev/null
    CA_BUNDLE=$(base64 -w0 "$tls.crt") render widgets | apply
    eventually "the webhook admits a Widget" create_widget first 3
    kubectl patch widgets.v1.example.test first --subresource=status --type=merge --patch 'status: {phase: Built}' >/dev/null
    apply <<END
apiVersion: v1
kind: Secret
metadata:
  name: of-first
  namespace: shop
  ownerReferences:
    - {apiVersion: example.test/v1, kind: Widget, name: first, uid: $(kubectl get widget first -o 'jsonpath={.metadata.uid}')}
stringData: {password: sesame}
END
}

# Takes a name, a size and further flags of kubectl.
create_widget() {
    kubectl create -f - "${@:3}" <<END
apiVersion: example.test/v1
kind: Widget
metadata: {name: $1}
spec: {size: $2}
END
}

# Adds 1,000 rows, and notes how many there have to be.
add_rows() {
    sql 'insert into orders select from generate_series(1, 1000)'
    echo >>"$TMPDIR/thousands"
}

# Takes a number, and adds so many ConfigMaps of 1 KiB to the namespace bulk.
add_config_maps() {
    say "Adding $1 ConfigMaps"
    kubectl create namespace bulk >/dev/null
    jq -nc --argjson count "$1" 'range($count) | {apiVersion: "v1", kind: "ConfigMap", metadata: {name: "map-\(.)"}, data: {text: ("x" * 1024)}}' |
        kubectl create --namespace bulk --validate=false -f - >/dev/null
}

# Fails with the names of the workloads that lack a ready pod.
are_workloads_ready() {
    kubectl get deployments,statefulsets,daemonsets -A -o json | jq -e '[.items[] |
        select((.status.readyReplicas // .status.numberReady // 0) < (.spec.replicas // .status.desiredNumberScheduled)).metadata.name] |
        if . == [] then true else error("not ready: \(.)") end'
}

await_workloads() { eventually "all workloads are ready" are_workloads_ready; }
