#!/usr/bin/env bash
# Imitates k3s's script of this name: it stops k3s, kills its containers, and removes their mounts and network.
set -euo pipefail
[ -e /run/.import-rig ] || { echo "this runs only on a machine of tests/import/run" >&2 && exit 1; }

kill_tree() {
    local child children
    children=$(pgrep --parent "$1") || true
    kill -KILL "$1" 2>/dev/null || true
    for child in $children; do
        kill_tree "$child"
    done
}

for unit in /etc/systemd/system/k3s*.service; do
    systemctl stop "${unit##*/}"
done
for shim in $(pgrep --full 'containerd-shim.* /run/k3s/containerd/'); do
    kill_tree "$shim"
done

awk '$2 ~ "^(/run/k3s|/var/lib/kubelet/(pods|plugins)|/run/netns/cni-)" { print $2 }' /proc/self/mounts | sort --reverse --unique |
    while read -r mount; do
        if umount --force "$mount"; then rm -rf "$mount"; fi
    done

for link in $(ip -json link show | jq -r '.[] | select(.master == "cni0").ifname') cni0 flannel.1; do
    ip link delete "$link" 2>/dev/null || true
done
rm -rf /var/lib/cni
for tables in iptables ip6tables; do
    $tables-save | sed '/KUBE-\|CNI-\|flannel/Id' | $tables-restore
done
