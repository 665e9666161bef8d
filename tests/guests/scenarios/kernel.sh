# What pods get from cgroup v2, AppArmor, swap and udev, on a worker whose own services are kept on the first of three CPUs.
guest blue -smp 3
companion server
up server
await_login blue
on blue sh -ec 'fallocate --length=1G /swap; chmod 600 /swap; mkswap --quiet /swap; swapon /swap'
on blue sh -ec 'echo "[Manager]
CPUAffinity=0" >/etc/systemd/system.conf; systemctl daemon-reexec; systemctl set-property system.slice AllowedCPUs=0'
join blue worker --flag=nodeagent=--{swap-behavior=LimitedSwap,cpu-manager-policy=static,reserved-cpus=0}

# Prints the file $2 of the cgroup of the pod $1's container.
cgroup_file() { in_pod "$1" "cat /sys/fs/cgroup/$2"; }

step "Pods get the CPUs that the machine's services stay away from, and their weight beside those services"
prints '3 2' field node/blue '.status.capacity.cpu} {.status.allocatable.cpu'
pod guaranteed blue '' 'resources: {limits: {cpu: 1, memory: 96Mi}}'
await_pods guaranteed
prints '*:?[12]' in_pod guaranteed 'grep Cpus_allowed_list /proc/1/status'
prints 174 on blue cat /sys/fs/cgroup/keelson0/cpu.weight
prints 8192 on blue sysctl --values fs.inotify.max_user_instances

step "A Guaranteed pod does not swap, and is killed at its limit"
fill='dd if=/dev/zero of=/dev/null bs=104M count=1 2>/dev/null'
prints 0 cgroup_file guaranteed memory.swap.max
fails in_pod guaranteed "$fill" 2>/dev/null
eventually prints OOMKilled field pod/guaranteed '.status.containerStatuses[0].lastState.terminated.reason'
kubectl delete pod guaranteed

step "A Burstable pod with that limit swaps, but not its Secrets"
pod burstable blue '' 'resources: {requests: {memory: 80Mi}, limits: {memory: 96Mi}}'
await_pods burstable
in_pod burstable "$fill"
prints '[1-9]*' cgroup_file burstable memory.swap.peak
prints '*noswap*' in_pod burstable 'grep serviceaccount /proc/mounts'
prints '107*' field node/blue .status.nodeInfo.swap.capacity

step "AppArmor's default profile confines a pod that names none, and lets its processes signal each other, under runc and crun"
kubectl create --filename=- <<<'{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: crun}, handler: crun}'
confined='securityContext: {allowPrivilegeEscalation: false}'
pod runc blue '' "$confined"
pod crun blue 'runtimeClassName: crun' "$confined"
await_pods runc crun
for name in runc crun; do
    prints '*cri-containerd*(*)' in_pod $name 'cat /proc/1/attr/current'
    in_pod $name 'sleep 1000 & kill $!; kill -CONT 1'
done
kubectl delete pod burstable runc crun --wait=false

step "udev and LVM leave alone what a tenant has written to a block volume"
# The volume group is made while udev is paused, so that any sign of it comes from the pod's volume.
on blue sh -ec 'udevadm control --stop-exec-queue
    truncate --size=32M /tmp/group
    device=$(losetup --find --show --sector-size=4096 /tmp/group)
    vgcreate tenant "$device"
    lvcreate --size=8M --activate=n --zero=n --noudevsync tenant
    losetup --detach "$device"
    udevadm control --start-exec-queue' 2>&1
claim disk 'volumeMode: Block'
pod tenant blue 'volumes: [{name: disk, persistentVolumeClaim: {claimName: disk}}]' 'volumeDevices: [{name: disk, devicePath: /dev/xvda}]'
await_pods tenant
on blue head --bytes=1M /tmp/group | kubectl exec --stdin tenant -- dd of=/dev/xvda bs=1M conv=fsync 2>/dev/null
in_pod tenant 'head -c 4096 /dev/xvda | grep -q LABELONE'
# udev gets the event that it would get when the volume is attached after a reboot.
on blue udevadm trigger --settle --subsystem-match=block --sysname-match='loop*'
prints '' on blue find /dev/disk -name 'lvm-pv-*'
prints 'No devices found' on blue dmsetup ls

step "Nothing holds its loop device when the node stops"
on blue keelson down
prints '' on blue losetup --list
