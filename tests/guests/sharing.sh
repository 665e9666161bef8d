# Writers and checks for the scenarios of shared volumes. Sourced after cluster.sh, not run.

readonly shared_volume='volumes: [{name: data, persistentVolumeClaim: {claimName: shared}}'

# Makes the ReadWriteMany claim $1 of the class $2, with the annotations $3.
shared_claim() {
    kubectl create --filename=- <<END
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1, annotations: {${3:-}}},
    spec: {storageClassName: $2, accessModes: [ReadWriteMany], resources: {requests: {storage: 256Mi}}}}
END
}

# Prints the JSONPath $2 of the volume of the claim $1.
volume_field() { field "pv/$(field "pvc/$1" .spec.volumeName)" "$2"; }

is_served_by() { prints "$1" volume_field shared '.metadata.labels.keelson\.dev/node'; }

# Makes the pod $1 on the node $2 with the claim `shared` at /data. $3 has further fields of the spec, and $4 further mounts.
shared_pod() { pod "$1" "$2" "$shared_volume]${3:+, $3}" "volumeMounts: [{name: data, mountPath: /data}${4:+, $4}]"; }

# Makes the Deployment $1, whose pod runs on the node of that name. Under a lock, it appends lines with their own numbers to the claim
# `shared`. It notes on its node's disk each line that was synced.
writer() {
    kubectl create --filename=- <<END
apiVersion: apps/v1
kind: Deployment
metadata: {name: $1}
spec:
  selector: {matchLabels: {app: $1}}
  template:
    metadata: {labels: {app: $1}}
    spec:
      nodeSelector: {kubernetes.io/hostname: $1}
      terminationGracePeriodSeconds: 5
      $shared_volume, {name: notes, hostPath: {path: /var/notes}}]
      containers:
        - name: main
          image: busybox:1
          volumeMounts: [{name: data, mountPath: /data}, {name: notes, mountPath: /notes}]
          command: [sh, -c]
          args:
            - |
              while sleep 1; do (
                exec 9>>/data/lines && flock 9 && line="\$((\$(wc -l </data/lines) + 1)) $1" && usleep 100000 &&
                  echo "\$line" >&9 && sync /data/lines && echo "\$line" >>/notes/synced && sync /notes/synced
              ); done
END
}

synced_count() { on "$1" sh -c 'cat /var/notes/synced 2>/dev/null | wc -l'; }

has_synced_more() { [ "$(synced_count "$1")" -gt "$2" ]; }

# Waits until the writer on each of these nodes has synced several further lines.
await_progress() {
    local name
    for name in "$@"; do eventually has_synced_more "$name" $(($(synced_count "$name") + 3)); done
}

# Checks that no two writers have held the lock at once, and that the volume has each line that was synced on these nodes.
check_lines() {
    local name
    for name in "$@"; do on "$name" cat /var/notes/synced; done >"$TMPDIR/synced"
    kubectl exec "deployment/$1" -- flock -s /data/lines cat /data/lines >"$TMPDIR/lines"
    prints '' awk '$1 != NR' "$TMPDIR/lines"
    fails grep --invert-match --line-regexp --fixed-strings --file="$TMPDIR/lines" "$TMPDIR/synced"
}

writers_restarts() { kubectl get pods --selector='app in (blue, green)' --output='jsonpath={..restartCount}'; }
