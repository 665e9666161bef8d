# Installs the package, and keeps the disk for the guests of all scenarios.
BASE=$IMAGE/disk guest fresh
await_login fresh
step "Debian has booted with systemd, cgroup v2 and AppArmor"
prints running on fresh systemctl is-system-running --wait
prints cgroup2fs on fresh stat --file-system --format=%T /sys/fs/cgroup
prints Y on fresh cat /sys/module/apparmor/parameters/enabled

step "The package installs, and starts nothing"
on fresh dpkg --install /opt/keelson.deb
prints enabled on fresh systemctl is-enabled keelson
fails on fresh systemctl --quiet is-active keelson

shut_down fresh
mv "$TMPDIR/fresh/disk" "$SUPPLIES.installed"
