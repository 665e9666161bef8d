# A shared volume has what other volumes have, leaves the machine's own export alone, and is measured beside that.
guest blue
companion server
up server
await_login blue
join blue worker
on blue sh -ec 'mkdir /srv/export /mnt/export; echo "/srv/export 127.0.0.1(rw,no_root_squash)" >/etc/exports; systemctl start nfs-server'
registered=$(on blue sh -c 'rpcinfo -p | grep -w nfs')

step "Owners, fsGroup and subPath"
shared_claim shared sized
writer blue
await_progress blue
shared_pod member blue 'securityContext: {runAsUser: 1000, fsGroup: 2000}' '{name: data, mountPath: /home, subPath: homes/member}'
await_pods member
in_pod member 'echo before >/home/word; sync /home/word'
prints '1000 2000' in_pod member 'stat -c "%u %g" /data/homes/member/word'
kubectl delete pod member
in_writer() { kubectl exec deployment/blue -- sh -ec "$1"; }

step "It has its size, and grows"
fails in_writer 'fallocate -l 400M /data/large'
kubectl patch pvc shared --patch='{"spec": {"resources": {"requests": {"storage": "512Mi"}}}}'
eventually in_writer 'fallocate -l 400M /data/large && rm /data/large'

step "A snapshot and a backup pause the writer, and restart nothing"
shared_claim directory standard
pod both blue 'volumes: [{name: data, persistentVolumeClaim: {claimName: directory}}, {name: export, hostPath: {path: /mnt/export}}]' \
    'volumeMounts: [{name: data, mountPath: /data}, {name: export, mountPath: /export, mountPropagation: HostToContainer}]'
await_pods both
# A file that is opened for reading and writing is delegated to the client, and the backup has to recall it.
in_pod both '(while [ ! -e /tmp/stop ]; do date >>/data/noise; sync /data/noise; done) >/dev/null 2>&1 &
    (while [ ! -e /tmp/stop ]; do date 1<>/data/new-$RANDOM; sleep 2; done) >/dev/null 2>&1 &'
eventually in_pod both 'test -s /data/noise'
on server keelson volume snapshot default/shared --name=before
prints '*directory*with a pause*shared*of one instant*' \
    on server sh -ec 'echo a long passphrase >/srv/phrase; keelson backup /srv/backup --passphrase-file /srv/phrase'
in_pod both 'touch /tmp/stop'
await_progress blue
check_lines blue
prints 0 writers_restarts

step "The servers' routes are not taken for the machine's"
doctor_passes blue

step "A rollback gives the writer the earlier data"
in_writer 'echo after >/data/homes/member/word'
on server keelson volume rollback default/shared --to=before --yes
eventually prints before in_writer 'cat /data/homes/member/word'

step "A deleted claim comes back"
kubectl delete deployment blue
kubectl delete pvc shared
on server keelson undelete pvc/shared
writer blue
eventually prints before in_writer 'cat /data/homes/member/word'
kubectl delete deployment blue

step "The machine's own export has not noticed"
prints "$registered" on blue sh -c 'rpcinfo -p | grep -w nfs'
on blue mount -t nfs4 127.0.0.1:/srv/export /mnt/export

# Prints the milliseconds that a script takes in the directory $1 of the pod.
measure() {
    local times
    times=$(in_pod both "cd $1; rm -rf work; mkdir work; cd work; sync; cut -d ' ' -f 1 /proc/uptime; $2; cut -d ' ' -f 1 /proc/uptime")
    awk '{ start = end; end = $1 } END { printf "%d", (end - start) * 1000 }' <<<"$times"
}
large='dd if=/dev/zero of=large bs=1M count=64 conv=fsync 2>/dev/null; dd if=large of=/dev/null bs=1M iflag=direct 2>/dev/null'
small='for number in $(seq 300); do echo text >$number; done'
# A new server opens no file during its grace period.
in_pod both 'touch /export/first'
for _ in 1 2 3 4 5; do
    step "64 MiB written and read in $(measure /data "$large") ms, and on the export in $(measure /export "$large") ms"
    step "300 small files in $(measure /data "$small") ms, and on the export in $(measure /export "$small") ms"
done
