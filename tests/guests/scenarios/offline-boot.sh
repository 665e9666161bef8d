# An autonomous worker without a clock of its own, like a Raspberry Pi, starts its pods after a power cut while no server responds.
guest blue
companion server
up server --encrypt-network
await_login blue
join blue worker --autonomous

kubectl create secret generic word --from-literal=word=ahoy
pod_with_claim db blue
pod client blue '' 'envFrom: [{secretRef: {name: word}}]'
kubectl expose pod db --port=8080
await_pods db client
eventually prints db fetch client db
in_pod db 'echo kept >/data/word; sync /data/word'
# The cache is written behind the changes.
eventually on blue grep --recursive --quiet --text '"db-[a-z0-9]*"' /var/lib/keelson/nodes/blue/offline

# Runs the shell script $2 in the pod $1 without an API server.
in_container() {
    on blue sh -ec 'for pid in $(pgrep httpd); do
        if [ "$(cat "/proc/$pid/root/tmp/index.html")" = "$1" ]; then exec nsenter --target "$pid" --all --env sh -ec "$2"; fi
    done; exit 1' sh "$@"
}

step "The pods start with their Secret, their volume, DNS and Services"
power_cut blue
cut_off blue
power_on blue -rtc base=1970-01-02
await_login blue
[ "$(on blue date +%s)" -lt $(($(date +%s) - 86400)) ]
eventually prints db in_container client 'timeout 20 wget -q -O - http://db:8080'
prints ahoy in_container client 'echo "$word"'
prints kept in_container db 'cat /data/word'
processes=$(on blue pgrep httpd)

step "With the uplink and the time back, the node catches up and restarts no pod"
reconnect
on blue date --set="@$(date +%s)"
eventually is_ready node/blue
pod remote server
await_pods remote
eventually prints db fetch remote db
eventually prints kept in_pod db 'cat /data/word'
prints "$processes" on blue pgrep httpd
