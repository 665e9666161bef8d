# Takes over a cluster in k3s's layout, goes back, takes it over for good, and uninstalls k3s.
# shellcheck shell=bash

start_old_cluster k3s
try_import

settings=$(on alpha cat /etc/keelson/config.yaml)
[[ $settings =~ max-pods[\"\':\ ]+77 ]] || die "max-pods is missing in: $settings"
on alpha grep mirror.test:5000 /etc/keelson/imported/certs.d/docker.io/hosts.toml
expect "the mode of a private file in a hostPath volume" 600 "$(kubectl exec deployment/files -- stat -c %a /data/private)"
kubectl delete service traefik -n kube-system --timeout=60s

go_back
import_with_interruption
confirm_and_uninstall k3s-uninstall.sh
