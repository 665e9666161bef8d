# What has to be true after an import, and after going back. Sourced, not run.
# shellcheck shell=bash disable=SC2154

# Prints what an import must keep of the user's objects. A new ReplicaSet or ControllerRevision adds a line.
identities() {
    {
        kubectl get -o json deployments,replicasets,statefulsets,daemonsets,controllerrevisions,jobs,services,pvc,pv,secrets,serviceaccounts,widgets
        kubectl get -o json namespace/shop crd/widgets.example.test validatingwebhookconfiguration/widgets
        kubectl get -o json -n kube-system deployments,services -l app.kubernetes.io/name=traefik
    } | jq -c '.items[] | [.kind, .metadata.name, .metadata.uid, [.metadata.ownerReferences[]?.uid], .spec.clusterIP,
        (select(.type == "Opaque") | .data), (select(.kind == "Widget") | .spec, .status), (select(.kind == "Job") | .status.completionTime)]' | sort
}

note_identities() { identities >"$TMPDIR/identities"; }

check_identities() {
    eventually "the webhook converts a Widget" prints 3 kubectl get widgets.v2.example.test first -o 'jsonpath={.spec.length}'
    identities | diff "$TMPDIR/identities" - || die "the objects are not as they were"
}

# Takes a machine and a URL.
fetch() { on "$1" curl --silent --show-error --fail --max-time 2 "$2"; }

cluster_ip() { kubectl get service "$1" -o 'jsonpath={.spec.clusterIP}'; }

# Takes a Service and the page that it has to serve at its cluster IP.
await_page() { eventually "the Service $1 serves '$2'" prints "$2" fetch "$api_machine" "$(cluster_ip "$1")"; }

check_rows() {
    eventually "PostgreSQL responds" sql 'select 1'
    expect "the number of rows" "$(wc -l <"$TMPDIR/thousands")000" "$(sql 'select count(*) from orders')"
}

# Takes a token, and succeeds if the API server takes it for the ServiceAccount reader.
is_reader() {
    prints system:serviceaccount:shop:reader on alpha kubectl --kubeconfig /dev/null --server https://127.0.0.1:6443 \
        --insecure-skip-tls-verify --token "$1" auth whoami -o 'jsonpath={.status.userInfo.username}'
}

check_webhook() {
    eventually "the webhook admits a Widget" create_widget good 1 --dry-run=server
    [[ $(create_widget bad 0 2>&1) = *"the size must be positive"* ]] || die "the webhook did not reject a Widget"
}

# Checks whichever cluster runs. The pods' statuses may be from before a switch, so each check waits for a real response.
check_workloads() {
    eventually "the API server responds" kubectl get --raw /readyz
    await_page web hello
    await_page files files
    check_rows
    check_identities
    check_webhook
    await_workloads
}

# Also checks what is kept only on the same machines.
check_cluster() {
    check_workloads
    [ "$layout" != k3s ] || eventually "Traefik serves the node's port 80" prints traefik curl --silent --max-time 2 "$(address alpha)"
    is_reader "$(<"$TMPDIR/legacy.token")" || die "the token of the Secret does not work"
    is_reader "$(<"$TMPDIR/bound.token")" || die "the token of 'kubectl create token' does not work"
    expect "the Job's runs" ran "$(on alpha cat /var/lib/job/runs)"
}

# Takes a machine and its old unit.
check_unit_is_blocked() {
    on "$1" systemctl start "$2"
    expect "$2 on $1 after a start" inactive "$(on "$1" systemctl is-active "$2")"
}

# Takes a machine and its old unit.
check_keelson_is_absent() {
    expect "$2 on $1" active "$(on "$1" systemctl is-active "$2")"
    expect "Keelson's files on $1" "" "$(on "$1" find /etc /var/lib -maxdepth 1 -name keelson)"
    expect "Keelson's processes on $1" "" "$(on "$1" ps -o comm= -C keelson,raftstore,apiserver,nodeagent)"
}

check_helm_upgrade() {
    helm upgrade web "$rig/chart" --set greeting=upgraded --wait --timeout 180s
    await_page web upgraded
}

# Takes a description and a command. Prints for how long the Service web did not respond because of that command.
measure_outage() {
    local url probe
    url=$(cluster_ip web)
    echo "$EPOCHREALTIME" >"$TMPDIR/responses"
    while [ -e "$TMPDIR/responses" ]; do
        ! fetch alpha "$url" &>/dev/null || echo "$EPOCHREALTIME" >&3
        sleep 0.5
    done 3>>"$TMPDIR/responses" &
    probe=$!
    "${@:2}"
    eventually "the Service web responds" fetch alpha "$url"
    say "$1: $(echo "$EPOCHREALTIME" | awk 'NR > 1 && $1 - last > gap { gap = $1 - last } { last = $1 } END { printf "%.0f", gap }' \
        "$TMPDIR/responses" -) s without service"
    rm "$TMPDIR/responses"
    wait $probe
}
