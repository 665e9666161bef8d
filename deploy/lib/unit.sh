# The package's systemd unit, for binaries that are built from source. Sourced after common.sh, not run.
# shellcheck disable=SC2154

# The unit runs copies: at boot a checkout may not be mounted yet, or have been cleaned.
readonly installed=/usr/local/lib/keelson
readonly unit=/etc/systemd/system/keelson.service
readonly needrestart=/etc/needrestart/conf.d/keelson-local.conf

# Whether these flags of `keelson` mean the cluster that the unit runs.
is_main_cluster() { [[ " $* " != *" --root"[\ =]* && ${KEELSON_ROOT:-/} = / ]]; }

need_room_for_unit() {
    is_main_cluster "$@" || die "the unit runs only the cluster below /: leave --root and KEELSON_ROOT out"
    [ -d /run/systemd/system ] || die "this machine does not run systemd: let its init system run 'keelson up' at boot"
    [ ! -e /usr/lib/keelson/keelson ] || die "the package keelson is installed, and has a unit: upgrade it with what deploy/package makes"
}

# Takes the directory of the binaries.
install_unit() {
    local component name
    install -d "$installed" /usr/local/bin
    for component in "${components[@]}"; do
        name=${component#--bin=}
        # To `keelson up`, a new file is an upgrade.
        if ! cmp --silent "$1/$name" "$installed/$name"; then
            install -m 755 "$1/$name" "$installed/.$name"
            sync "$installed/.$name"
            mv "$installed/.$name" "$installed/$name"
        fi
    done
    ln -sfn "$installed/keelson" /usr/local/bin/keelson
    [ ! -d "${needrestart%/*/*}" ] || install -D -m 644 "$here/deploy/lib/debian/needrestart.conf" "$needrestart"
    # Somebody may have disabled it since.
    local is_new=''
    [ -e "$unit" ] || is_new=yes
    sed -e "s|/usr/bin/keelson|$installed/keelson|" -e '/^Documentation=/d' "$here/deploy/lib/debian/keelson.service" >"$unit.new"
    chmod 644 "$unit.new"
    sync "$unit.new"
    mv "$unit.new" "$unit"
    systemctl daemon-reload
    [ -z "$is_new" ] || systemctl enable --quiet keelson.service
}

remove_unit() {
    systemctl disable --quiet keelson.service
    find /usr/local/bin -maxdepth 1 -lname "$installed/*" -delete
    rm -rf "$unit" "$needrestart" "$installed"
    systemctl daemon-reload
}
