# Takes over a cluster of the real kubeadm, goes back, takes it over for good, and resets kubeadm.
# shellcheck shell=bash

start_old_cluster kubeadm
try_import
go_back
import_with_interruption
confirm_and_uninstall kubeadm reset --force
