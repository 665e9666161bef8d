# Machines with a real systemd, by their numbers (1 to 9). Sourced, not run.
#
# A machine is a set of namespaces with this one's /usr below a layer of its own. Its wire leads to the other machines and nowhere else.
# Its systemd knows no units but the package's, the system bus and logind.

disks=$(mktemp -d /tmp/keelson-package-XXXXXX)
switch=$disks/switch
keepers=()

on() {
    nsenter --target "$(pgrep -P "${keepers[$1]}")" --all \
        env -i PATH=/usr/sbin:/usr/bin:/opt KUBECONFIG=/etc/keelson/admin.kubeconfig "${@:2}"
}

# In a trap, a bare `return` would give the status with which the test failed.
eventually() {
    for _ in {1..900}; do "$@" &>/dev/null && return 0; sleep 0.2; done
    "$@"
}

# Where its files lie.
root() { echo "$disks/$1/root"; }

cgroups() { awk -v name="${disks##*/}-$1" '$3 ~ /^cgroup/ { print $2 "/" name }' /proc/mounts; }

make_disk() (
    mkdir -p "$disks/$1"/{upper,work} "$(root "$1")"/{usr,proc,sys,dev,run,mnt,tmp,opt,var/{log,lib/dpkg},etc/systemd/system}
    cd "$(root "$1")"
    for place in bin sbin lib lib64; do ln -s usr/$place $place; done
    ln -s /run var/run
    printf '%s\n' root:x:0:0::/:/bin/sh messagebus:x:100:100::/:/bin/false >etc/passwd
    printf '%s\n' root:x:0: messagebus:x:100: >etc/group
    printf '%s\n' '[Login]' InhibitDelayMaxSec=120 >etc/systemd/logind.conf
    cd etc/systemd/system
    ln -s /lib/systemd/system/{keelson.service,dbus.socket,dbus.service,shutdown.target} .
    for target in sysinit basic; do echo '[Unit]' >$target.target; done
    printf '%s\n' '[Unit]' Wants=systemd-logind.service >multi-user.target
    printf '%s\n' '[Unit]' {Requires,After}=dbus.socket Before=keelson.service \
        '[Service]' BusName=org.freedesktop.login1 ExecStart=/lib/systemd/systemd-logind >systemd-logind.service
    # It stops the units and no more: the test cuts the power.
    printf '%s\n' '[Unit]' DefaultDependencies=no {Requires,After}=shutdown.target | tee reboot.target >poweroff.target
)

power_on() {
    [ -d "$disks/$1" ] || make_disk "$1"
    (
        for group in $(cgroups "$1"); do
            mkdir "$group"
            for file in cpuset.{cpus,mems}; do [ ! -e "$group/../$file" ] || cat "$group/../$file" >"$group/$file"; done
            echo $BASHPID >"$group/cgroup.procs"
        done
        exec unshare --pid --fork --mount --net --uts --ipc --cgroup "$(dirname "${BASH_SOURCE[0]}")/boot" "$disks/$1" "$1" "$switch"
    ) &
    keepers[$1]=$!
}

boot() {
    power_on "$1"
    eventually has_booted "$1"
}

has_booted() { [ "$(ps -o comm= --ppid "${keepers[$1]}")" = systemd ] && on "$1" systemctl is-active multi-user.target; }

power_cut() {
    kill -KILL "$(pgrep -P "${keepers[$1]}")" || true
    wait "${keepers[$1]}" || true
    unset "keepers[$1]"
    eventually remove_cgroups "$1"
}

remove_cgroups() { for group in $(cgroups "$1"); do [ ! -d "$group" ] || find "$group" -depth -type d -delete || return 1; done; }

clear_away() {
    [ $? = 0 ] || tail "$disks"/*/root/var/log/keelson/*.log || true
    for machine in "${!keepers[@]}"; do power_cut "$machine"; done
    umount "$switch" || true
    rm -rf "$disks"
}
trap clear_away EXIT

touch "$switch"
unshare --net="$switch" ip link add switch up type bridge
