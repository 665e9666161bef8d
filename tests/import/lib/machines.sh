# The machines alpha, beta and gamma, on one bridge. The files of each are in $TMPDIR/NAME. Sourced, not run.
# shellcheck shell=bash disable=SC2154

# The addresses are of the block for tests (RFC 2544).
address() {
    case $1 in
    alpha) echo 198.18.0.11 ;;
    beta) echo 198.18.0.12 ;;
    gamma) echo 198.18.0.13 ;;
    *) die "the machines are alpha, beta and gamma, not $1" ;;
    esac
}

# Takes a machine and a command, and runs it there as root.
on() {
    nsenter --target "$(<"$TMPDIR/$1/pid")" --mount --net --uts --pid \
        env -i PATH=/usr/local/rig:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root TERM="${TERM:-dumb}" TMPDIR="$TMPDIR" \
        "$rig/machine/enter" "${@:2}"
}

# Takes a machine and a path, and writes standard input to that file.
put() { on "$1" install -D --mode=600 /dev/stdin "$2"; }

# Boots a machine that has Keelson's binaries and no cluster.
boot() {
    local address parent runtime
    address=$(address "$1")
    if ! ip link show wire &>/dev/null; then
        ip link add wire up type bridge
        ip address add 198.18.0.1/24 dev wire
    fi
    mkdir "$TMPDIR/$1"
    unshare --mount --net --uts --pid --fork --mount-proc "$rig/machine/init" "$1" </dev/null &>"$TMPDIR/$1/console" &
    parent=$!
    eventually "$1 has booted" grep -x booted "$TMPDIR/$1/console"
    pgrep --parent $parent >"$TMPDIR/$1/pid"
    ip link add "$1" up master wire type veth peer name eth0 netns "$(<"$TMPDIR/$1/pid")"
    on "$1" ip -batch - <<END
link set lo up
address add $address/24 dev eth0
link set eth0 up
route add default via 198.18.0.1
END
    # The suite chooses the version of containerd through PATH.
    mapfile -t runtime < <(type -P containerd containerd-shim-runc-v2 ctr runc)
    on "$1" mkdir /usr/local/rig
    on "$1" ln -s "$rig/machine/systemctl" "$KEELSON_BINARIES/keelson" "$UPSTREAM_BINARIES"/{kube*,helm} "${runtime[@]}" /usr/local/rig
    on "$1" ln -sf "$KUBECTL" /usr/local/rig/kubectl
}

# Takes a machine, the name of a unit and its command.
install_unit() {
    put "$1" "/etc/systemd/system/$2.service" <<END
[Service]
KillMode=process
ExecStart=${*:3}

[Install]
WantedBy=multi-user.target
END
    on "$1" systemctl enable "$2"
}

# Takes a machine, the paths of containerd's configuration and of the CNI's, the pause image and the node's range for pods.
configure_runtime() {
    on "$1" sh -c 'mkdir -p /opt/cni/bin && ln -sf /usr/lib/cni/* /opt/cni/bin'
    put "$1" "$2" <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$4"
# Root may lack CAP_SYS_RESOURCE.
restrict_oom_score_adj = true
disable_apparmor = true
cni = { bin_dir = "/opt/cni/bin", conf_dir = "${3%/*}" }
END
    put "$1" "$3" <<END
{"cniVersion": "1.0.0", "name": "cbr0", "plugins": [
  {"type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "ipMasq": true, "hairpinMode": true, "mtu": 1450,
   "ipam": {"type": "host-local", "subnet": "$5"}},
  {"type": "portmap", "capabilities": {"portMappings": true}}]}
END
}

# Copies the logs of all machines to KEELSON_TEST_LOGS, if that names a directory.
keep_logs() {
    local machine
    [ -n "${KEELSON_TEST_LOGS:-}" ] || return 0
    for machine in alpha beta gamma; do
        [ -d "$TMPDIR/$machine/var/log" ] || continue
        mkdir -p "$KEELSON_TEST_LOGS/$machine"
        cp -r "$TMPDIR/$machine"/{console,var/log/.} "$KEELSON_TEST_LOGS/$machine" || true
    done
    kubectl get nodes,pods,pvc,pv,services,events -A -o wide --request-timeout=10s &>"$KEELSON_TEST_LOGS/objects.log" || true
}
