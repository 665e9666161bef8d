# A cluster of one machine, from `keelson up` to `apt purge`.
lone_guest blue
await_login blue

step "The cluster comes up in the unit, and doctor finds nothing"
up blue
eventually on blue systemctl is-active keelson
deployment web
kubectl expose deployment web --port=8080
pod_with_claim client blue
await_pods client
eventually prints 'web-*' fetch client web
eventually doctor_passes blue

step "A restart of the unit restarts no container"
on blue systemctl restart keelson
eventually prints 'web-*' fetch client web
prints 0 restarts client

step "After a reboot the Service works, and a volume has what was written and never synced"
in_pod client 'echo kept >/data/word'
reboot_guest blue
eventually prints kept in_pod client 'cat /data/word'
eventually prints 'web-*' fetch client web

step "apt purge leaves no file, process, mount, loop device, cgroup, link, route or rule"
on blue apt-get purge --yes keelson
prints '' on blue find /etc /usr /var /run /sys/fs/cgroup -name '*keelson*' -o -name 'kubepods*'
fails on blue pgrep --full 'keelson|httpd|containerd-shim'
fails on blue grep -E 'keelson|kubelet' /proc/mounts
prints '' on blue losetup --list
prints $'eth0\nlo' on blue ls /sys/class/net
prints '' on blue nft list ruleset
prints running on blue systemctl is-system-running
