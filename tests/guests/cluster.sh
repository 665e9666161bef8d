# The commands of the manual that most scenarios need. Sourced after machines.sh, not run.

export KUBECONFIG=$TMPDIR/kubeconfig
readonly sized_claim='storageClassName: sized, accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}'
readonly data_mount='volumeMounts: [{name: data, mountPath: /data}]'

# It runs on this machine, where it is quick.
kubectl() { command "$KUBECTL" --request-timeout=2m "$@"; }

# Makes a cluster on the machine $1 with these options of `keelson up`, and points kubectl at it.
up() {
    first_server=$1
    on "$1" keelson up --network=host --node-name="$1" "${@:2}"
    on "$1" keelson images load /opt/busybox.tar
    on "$1" keelson kubeconfig --server "$(address "$1")" >"$KUBECONFIG"
}

# The machine $1 joins in the role $2, with these options of `keelson join`.
join() {
    local command
    read -ra command < <(on "$first_server" keelson token create --role "$2" | grep --only-matching 'keelson join .*')
    on "$1" "${command[@]}" "${@:3}"
    [ "$2" = witness ] || on "$1" keelson images load /opt/busybox.tar
}

# Makes the companions server, second and witness, the three voters that fast failover needs.
three_voters() {
    local name
    for name in server second witness; do companion $name; done
    up server
    join second server
    join witness witness
}

# Prints the JSONPath $2 of the object $1.
field() { kubectl get "$1" --output="jsonpath={$2}"; }

is_ready() { prints True field "$1" '.status.conditions[?(@.type=="Ready")].status'; }

# Runs the shell script $2 in the pod $1.
in_pod() { kubectl exec "$1" -- sh -ec "$2"; }

# Prints the spec of a pod that serves its host name on port 8080. $1 has further fields of the spec, and $2 of the container.
pod_spec() {
    cat <<END
{terminationGracePeriodSeconds: 30, ${1:+$1,} containers: [{name: main, image: "busybox:1", ${2:+$2,}
    command: [sh, -c, 'trap exit TERM; hostname >/tmp/index.html; httpd -p 8080 -h /tmp; sleep 1d & wait']}]}
END
}

# Makes the pod $1 on the node $2, with the fields $3 and $4 as pod_spec takes them.
pod() {
    eventually kubectl get serviceaccount default
    kubectl create --filename=- <<END
{apiVersion: v1, kind: Pod, metadata: {name: $1, labels: {app: $1}},
    spec: $(pod_spec "nodeSelector: {kubernetes.io/hostname: $2}${3:+, $3}" "${4:-}")}
END
}

# Makes the Deployment $1 of one pod.
deployment() {
    kubectl create --filename=- <<END
{apiVersion: apps/v1, kind: Deployment, metadata: {name: $1}, spec: {selector: {matchLabels: {app: $1}},
    template: {metadata: {labels: {app: $1}}, spec: $(pod_spec '' 'readinessProbe: {tcpSocket: {port: 8080}, timeoutSeconds: 30}')}}}
END
}

# Makes the StatefulSet db with a sized volume at /data. $1 has the annotations of its pod, and $2 those of its claim.
database() {
    kubectl create --filename=- <<END
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}, spec: {selector: {matchLabels: {app: db}},
    template: {metadata: {labels: {app: db}, annotations: {${1:-}}}, spec: $(pod_spec '' "$data_mount")},
    volumeClaimTemplates: [{metadata: {name: data, annotations: {${2:-}}}, spec: {$sized_claim}}]}}
END
}

await_pods() {
    local name
    for name in "$@"; do eventually is_ready "pod/$name"; done
}

# Makes the claim $1, with the further fields $2.
claim() {
    kubectl create --filename=- <<<"{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1}, spec: {$sized_claim${2:+, $2}}}"
}

# Makes the pod $1 on the node $2, with a new claim of the same name at /data.
pod_with_claim() {
    claim "$1"
    pod "$1" "$2" "volumes: [{name: data, persistentVolumeClaim: {claimName: $1}}]" "$data_mount"
}

# Prints what the pod $1 gets from port 8080 of the host $2.
fetch() { in_pod "$1" "timeout 20 wget -q -O - http://$2:8080"; }

restarts() { field "pod/$1" '.status.containerStatuses[0].restartCount'; }

doctor_passes() {
    local report
    report=$(on "$1" keelson doctor) && ! grep --quiet '^WARN' <<<"$report" || { echo "$report" >&2; return 1; }
}
