#!/bin/sh
# Makes the cgroup NAME the top of /sys/fs/cgroup, in each hierarchy. Only for a new mount namespace that has a /run of its own.
#   sh tests/own-cgroups.sh NAME
set -eu

mkdir /run/cgroups
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    # A cgroup has the controllers that its parent hands down. The kernel may refuse one, and then the test that needs it says so.
    for controller in cpu cpuset hugetlb memory pids; do
        echo "+$controller" 2>/dev/null >/sys/fs/cgroup/cgroup.subtree_control || true
    done
    mkdir -p "/sys/fs/cgroup/$1"
    mount --bind "/sys/fs/cgroup/$1" /run/cgroups
else
    mount -t tmpfs none /run/cgroups
    for hierarchy in /sys/fs/cgroup/*; do
        mkdir -p "$hierarchy/$1" "/run/cgroups/${hierarchy##*/}"
        for file in cpuset.cpus cpuset.mems; do
            [ ! -e "$hierarchy/$file" ] || cat "$hierarchy/$file" >"$hierarchy/$1/$file"
        done
        mount --bind "$hierarchy/$1" "/run/cgroups/${hierarchy##*/}"
    done
fi
umount --lazy /sys/fs/cgroup
mount --move /run/cgroups /sys/fs/cgroup
