# The machines of a scenario, by name, on one link that leads nowhere else. Sourced in a sandbox, not run.
#
# A guest is a virtual machine. A companion is a set of namespaces that runs this machine's kernel at full speed, for the servers and
# witnesses that a scenario needs and does not test. tests/guests/run sets IMAGE, SUPPLIES, ACCELERATOR and LOGS.

readonly subnet=198.18.0
readonly router=$subnet.254
declare -A numbers=() pids=() is_guest=()

ip -batch - <<END
link add switch up type bridge
address add $router/24 dev switch
END

address() { echo "$subnet.${numbers[$1]}"; }

# Runs a command as root on the machine $1.
on() {
    if [ -n "${is_guest[$1]:-}" ]; then
        local words=("${@:2}")
        ssh -F "$TMPDIR/ssh_config" "$(address "$1")" "${words[*]@Q}"
    else
        nsenter --target "$(<"$TMPDIR/$1/pid")" --net --uts --mount --pid \
            env HOME=/srv KEELSON_ROOT=/srv PATH="/opt/tree/usr/bin:$PATH" "${@:2}"
    fi
}

# All commands share one connection, because a handshake takes an emulated CPU seconds.
cat >"$TMPDIR/ssh_config" <<END
User root
IdentityFile $IMAGE/key
BatchMode yes
StrictHostKeyChecking no
UserKnownHostsFile /dev/null
LogLevel ERROR
ConnectTimeout 30
ServerAliveInterval 10
ServerAliveCountMax 12
ControlMaster auto
ControlPersist yes
ControlPath $TMPDIR/%h.ssh
END

# Ends the shared connection to a guest, which would otherwise wait for a kernel that is gone.
disconnect() { ssh -F "$TMPDIR/ssh_config" -O exit "$(address "$1")" 2>/dev/null || true; }

# Makes the companion $1, which has the package's binaries and the image busybox:1.
companion() {
    numbers[$1]=$((${#numbers[@]} + 1))
    mkdir "$TMPDIR/$1"
    # On a disk of its own, it does not matter to its pods and volumes how full this machine's is.
    mkfs.ext4 -q "$TMPDIR/$1/disk" 8G
    unshare --net --uts --mount --pid --fork --mount-proc bash -ec '
        hostname "$1"
        mount -t tmpfs none /run
        sh "$2/own-cgroups.sh" "$1"
        mount -o loop "$TMPDIR/$1/disk" /srv
        mount --bind "$SUPPLIES" /opt
        touch "$TMPDIR/$1/booted"
        while :; do sleep 1d & wait; done' companion "$1" "$(dirname "${BASH_SOURCE[0]}")/.." &
    eventually test -e "$TMPDIR/$1/booted"
    pgrep --parent $! >"$TMPDIR/$1/pid"
    ip link add name "$1" up master switch type veth peer name eth0 netns "$(<"$TMPDIR/$1/pid")"
    on "$1" ip -batch - <<END
link set lo up
link set eth0 up
address add $(address "$1")/24 dev eth0
route add default via $router
END
}

# Makes the guest $1 from the disk BASE, which by default has the package installed, and switches it on with these options of qemu.
guest() {
    numbers[$1]=$((${#numbers[@]} + 1))
    is_guest[$1]=yes
    mkdir "$TMPDIR/$1"
    local base=${BASE:-$SUPPLIES.installed} format=qcow2
    [ "$base" != "$IMAGE/disk" ] || format=raw
    qemu-img create -q -f qcow2 -b "$base" -F $format "$TMPDIR/$1/disk"
    ip tuntap add dev "$1" mode tap
    ip link set dev "$1" up master switch
    power_on "$@"
}

# Makes the guest $1 for a cluster of one machine. Under emulation its clock advances by the instructions that it runs, so that a
# server's timeouts do not expire. That clock falls behind, which other machines would not tolerate.
lone_guest() {
    if [ "$ACCELERATOR" = kvm ]; then guest "$1"; else guest "$1" -icount shift=0,sleep=on; fi
}

# Switches the guest $1 on with these options of qemu, and does not wait for its boot.
power_on() {
    local number=${numbers[$1]} id network cpu=host
    printf -v id '%032d' "$number"
    # The vector instructions of later models are slower to emulate than the code that they replace.
    [ "$ACCELERATOR" = kvm ] || cpu=Nehalem
    printf -v network '%s\n' '[Match]' Name=eth0 '[Network]' "Address=$(address "$1")/24" {Gateway,DNS}=$router
    local parameters=(root=/dev/vda console=ttyS0 loglevel=4 net.ifnames=0 "systemd.machine_id=$id" "systemd.hostname=$1"
        "systemd.set_credential_binary=network.network.10-eth0:$(base64 --wrap=0 <<<"$network")"
        # These keep the kernel and systemd from taking an emulated CPU for a broken one.
        no_timer_check tsc=reliable systemd.default_device_timeout_sec=600
        # These spare it work. At fixed addresses, code that qemu has translated for one process serves the next.
        mitigations=off cryptomgr.notests norandmaps init_on_alloc=0 lsm=apparmor systemd.show_status=error
        8250.nr_uarts=1 "modprobe.blacklist=floppy,ata_piix,ata_generic,pcspkr,psmouse,serio_raw,evdev,i2c_piix4,qemu_fw_cfg")
    # The host's cache stands for the disk: it survives the end of qemu, as what a disk has accepted survives a power cut.
    qemu-system-x86_64 -nodefaults -display none -accel "$ACCELERATOR" -cpu $cpu -m 2G -device virtio-rng \
        -kernel "$IMAGE/kernel" -initrd "$IMAGE/initrd" -append "${parameters[*]}" \
        -chardev "file,id=console,path=$LOGS/$1.console,append=on" -serial chardev:console \
        -drive "if=virtio,file=$TMPDIR/$1/disk,cache=unsafe" -drive "if=virtio,file=$SUPPLIES.disk,format=raw,readonly=on" \
        -nic "tap,model=virtio,ifname=$1,script=no,downscript=no,mac=02:00:00:00:00:0$number" "${@:2}" &
    pids[$1]=$!
}

# Waits until one can log in to these guests.
await_login() {
    local name
    for name in "$@"; do eventually on "$name" test ! -e /run/nologin; done
}

boot_id() { on "$1" cat /proc/sys/kernel/random/boot_id; }

# Waits until the guest $1 has booted again after the boot with the ID $2.
await_reboot() { eventually has_rebooted "$@"; }

has_rebooted() {
    local id
    id=$(timeout 20 ssh -F "$TMPDIR/ssh_config" "$(address "$1")" cat /proc/sys/kernel/random/boot_id) || disconnect "$1"
    [[ $id && $id != "$2" ]]
}

reboot_guest() {
    local before
    before=$(boot_id "$1")
    on "$1" systemctl reboot || true
    await_reboot "$1" "$before"
}

shut_down() {
    on "$1" systemctl poweroff || true
    wait "${pids[$1]}"
}

# The guest $1 loses all that it has not written to its disk.
power_cut() {
    kill -KILL "${pids[$1]}"
    wait "${pids[$1]}" 2>/dev/null || true
    disconnect "$1"
}

# Drops all packets between the machine $1 and the other machines. `on` still reaches it.
cut_off() {
    nft "table bridge cut { chain forward { type filter hook forward priority 0; iifname $1 drop; oifname $1 drop; }; }"
}

reconnect() { nft delete table bridge cut; }

# Copies what tells the cause of a failure to LOGS, from each machine that still responds.
collect_logs() {
    local name root
    for name in "${!numbers[@]}"; do
        root=/srv
        if [ -n "${is_guest[$name]:-}" ]; then
            root=/
            on "$name" journalctl --no-pager >"$LOGS/$name.journal" || continue
        fi
        mkdir "$LOGS/$name"
        on "$name" tar --create --directory="$root/var/log" keelson | tar --extract --directory="$LOGS/$name" --strip-components=1
    done
}
