# Sized volumes through a reboot and losses of power, with and without a standby copy.
guest blue
three_voters
await_login blue
join blue worker
kubectl cordon server
kubectl cordon second

database 'keelson.dev/fast-failover: "true"' 'keelson.dev/standby: "true", keelson.dev/max-data-loss: 10m'
pod_with_claim alone blue
await_pods db-0 alone
kubectl uncordon second

is_protected() { prints '* yes*' on server sh -c 'keelson volumes | grep data-db-0'; }
runs_on() { prints "$1" field pod/db-0 .spec.nodeName && is_ready pod/db-0; }
eventually is_protected

step "A reboot hands the volume to its standby, with what was never synced"
in_pod db-0 'echo first >>/data/lines'
reboot_guest blue
eventually runs_on second
prints first in_pod db-0 'cat /data/lines'
prints '' kubectl get events --field-selector=reason=VolumeFailedOver --output=name

step "The machine becomes the standby, and takes the volume back"
eventually is_protected
in_pod db-0 'echo second >>/data/lines'
on server keelson volume move default/data-db-0 --to blue
eventually runs_on blue
eventually is_protected

step "After a loss of power the standby takes over"
eventually in_pod alone 'dd if=/dev/urandom of=/data/synced bs=1M count=4 conv=fsync 2>/dev/null'
synced=$(in_pod alone 'md5sum /data/synced')
in_pod db-0 '(while :; do head -c 65536 /dev/urandom >/data/noise; sync /data/noise; done) >/dev/null 2>&1 &'
power_cut blue
eventually runs_on second
prints $'first\nsecond' in_pod db-0 'cat /data/lines'

step "The machine returns as the standby, and a volume without one has all that was synced"
power_on blue
await_login blue
eventually prints "$synced" in_pod alone 'md5sum /data/synced'
eventually is_protected
eventually prints true kubectl get volumesnapshots --selector=keelson.dev/set-aside --output='jsonpath={.items[*].status.readyToUse}'
runs_on second
