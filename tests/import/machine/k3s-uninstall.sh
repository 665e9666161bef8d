#!/usr/bin/env bash
# Imitates k3s's script of this name: it deletes all of k3s's files, with the volumes of local-path.
set -euo pipefail

# This fails anywhere but on a machine of the rig.
"$(dirname "$(realpath "$0")")/k3s-killall.sh"
for unit in /etc/systemd/system/k3s*.service; do
    systemctl disable "${unit##*/}"
    rm -f "$unit" "$unit.env"
done
systemctl daemon-reload
# The real script goes on if something cannot be deleted.
rm -rf /etc/rancher/k3s /run/k3s /run/flannel /var/lib/rancher/k3s /var/lib/kubelet /usr/local/bin/k3s{,-killall.sh,-uninstall.sh} || true
