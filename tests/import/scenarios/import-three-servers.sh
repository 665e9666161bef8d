# Three servers of k3s with an etcd quorum and a virtual IP, on a network that drops pods' addresses, are taken over and go back.
# shellcheck shell=bash disable=SC2154

virtual_ip=198.18.0.100 public=198.18.0.111 enabled=svccontroller.k3s.cattle.io/enablelb
accepted=(--accept-loss etcd-s3)

# Takes a server's address and the name of a ConfigMap.
write_at() { kubectl --server "https://$1:6443" --request-timeout 5s create configmap "$2"; }

# Takes a URL, and fetches it from outside of the machines.
fetch_from_outside() { curl --silent --show-error --fail --max-time 2 "$1"; }

check_service() {
    local machine
    eventually "the API is at its virtual IP" kubectl --server https://$virtual_ip:6443 get --raw /readyz
    for machine in beta gamma; do
        eventually "a pod on alpha reaches $machine" prints $machine kubectl exec alpha -- timeout 2 wget -qO- "$(cluster_ip $machine)"
    done
    eventually "a node port responds at the public address" prints beta fetch_from_outside $public:30002
    eventually "a node port responds on loopback" prints gamma fetch alpha 127.0.0.1:30003
    eventually "the load balancer responds" prints traefik fetch_from_outside "$(address alpha)"
    eventually "the load balancer responds at the public address" prints traefik fetch_from_outside $public
    ! fetch_from_outside "$(address beta)" 2>/dev/null || die "the load balancer is open on beta"
}

# Takes a machine, and has it follow as a server.
follow() {
    local address token
    read -r _ _ address _ token < <(on alpha keelson token create --role server | grep -o 'keelson join .*')
    on "$1" keelson import "$address" --token "${token%% *}" --yes "${accepted[@]}"
}

start_three_k3s_servers --etcd-s3 --tls-san alpha --tls-san beta --tls-san gamma --tls-san $virtual_ip
on alpha ip address add $public/24 dev eth0
nft 'add table bridge cloud; add chain bridge cloud forward { type filter hook forward priority 0; }
    add rule bridge cloud forward ip saddr != 198.18.0.0/24 drop'
render kube-vip | put alpha /var/lib/rancher/k3s/agent/pod-manifests/kube-vip.yaml
kubectl create namespace shop >/dev/null
eventually "the namespace has its ServiceAccount" kubectl get serviceaccount default
kubectl label node alpha $enabled=true >/dev/null
render k3s-dns | apply_addon coredns
# The pod of ServiceLB serves the page that the real one would fetch.
render k3s-traefik | sed "s#^      containers: \[{name: lb-tcp-80,#      nodeSelector: {$enabled: 'true'}\n& command: [sh, -c, 'echo traefik >/tmp/index.html; trap exit TERM; httpd -f -h /tmp \& wait'],#" | apply
NODE=alpha PORT=30001 render page | apply
NODE=beta PORT=30002 render page | apply
NODE=gamma PORT=30003 render page | apply
await_workloads
kubectl wait --for=condition=Ready pods --all --timeout=180s >/dev/null
check_service

say "A loss stops the dry run"
! on alpha keelson import --dry-run >"$TMPDIR/report" 2>&1 || die "the dry run accepts the loss of the backups"
grep -- '--accept-loss etcd-s3$' "$TMPDIR/report"

say "The first server, while a client writes through another"
touch "$TMPDIR/writes"
for ((number = 0; ; number++)); do
    [ ! -e "$TMPDIR/enough" ] || break
    write_at "$(address beta)" "write-$number" >>"$TMPDIR/writes" 2>"$TMPDIR/denial" || sleep 1
done &
writer=$!
on alpha keelson import --yes "${accepted[@]}"
touch "$TMPDIR/enough"
wait $writer
grep 'has made this cluster read-only' "$TMPDIR/denial"
expect "the acknowledged writes" "$(wc -l <"$TMPDIR/writes")" "$(kubectl get configmaps -o name | grep -c write-)"
expect "the end of the pod" "hook signal" "$(on alpha cat /var/lib/notes/end | xargs)"
expect "the kinds of checks" "name noAnonymous path port ready" \
    "$(on alpha jq -r '[.checks[] | strings // keys[0]] | unique | join(" ")' /etc/keelson/import.json)"
! on alpha keelson import --confirm 2>/dev/null || die "the import is confirmed before the others have followed"

say "The other servers"
follow beta
check_unit_is_blocked beta k3s-node.service
follow gamma
check_service
kubectl exec alpha -- nslookup -type=a gamma. | grep "$(address gamma)"
expect "the status without credentials" 401 "$(curl --silent --insecure -o /dev/null -w '%{http_code}' "https://$(address gamma):6443/version")"

say "A neighbor does not reach what listens on loopback"
on beta sysctl -qw net.ipv4.conf.all.route_localnet=1
on beta nft "add table ip neighbor; add chain ip neighbor out { type filter hook output priority raw; }
    add chain ip neighbor leave { type filter hook postrouting priority 200; }
    add rule ip neighbor out tcp dport 10248 ip daddr $public notrack
    add rule ip neighbor leave tcp dport 10248 ip daddr $public ip daddr set 127.0.0.1"
on alpha nft 'add table ip arrivals; add chain ip arrivals in { type filter hook input priority 0; }
    add rule ip arrivals in iifname eth0 ip daddr 127.0.0.1 counter'
fetch beta $public:10248/healthz 2>/dev/null || true
on alpha nft list table ip arrivals | grep 'packets 0 '

say "A difference is a failure"
kubectl label node beta $enabled=true >/dev/null
eventually "the load balancer is open on beta" fetch_from_outside "$(address beta)"
! on alpha keelson import --confirm >"$TMPDIR/report" 2>&1 || die "the import is confirmed with a port that was closed"
grep "traefik was closed, and now responds at $(address beta):80" "$TMPDIR/report"
kubectl label node beta $enabled- >/dev/null
eventually "all is as it was" on alpha keelson import --check

say "Going back"
on beta keelson import --back
on gamma keelson import --back
on alpha keelson import --back &
first=$!
eventually "k3s starts on alpha" on alpha systemctl is-active k3s
on beta keelson import --back
on gamma keelson import --back
wait $first
eventually "the old cluster takes writes again" write_at "$(address beta)" back
check_service
