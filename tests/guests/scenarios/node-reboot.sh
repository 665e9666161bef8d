# `keelson node reboot` takes a machine's pods away first, and returns it to service.
guest blue
companion server
up server
await_login blue
join blue worker

kubectl cordon server
deployment web
database
kubectl expose deployment web --port=8080
await_pods db-0
eventually prints 1 field deployment/web .status.readyReplicas
kubectl uncordon server
pod client server
await_pods client
eventually fetch client web
in_pod db-0 'echo kept >/data/word'

step "The machine reboots, and a client of its Deployment sees no error"
in_pod client '(while :; do timeout 60 wget -q -O - http://web:8080 || echo failed; usleep 500000; done) >/tmp/responses 2>/dev/null &'
before=$(boot_id blue)
on server keelson node reboot blue
await_reboot blue "$before"
# The old pod and the new one have responded, and no "failed" sorts before their names.
prints $'web-*\nweb-*' in_pod client 'sort -u /tmp/responses'

step "It is in service again, and the pod that needs its volume is back"
prints '' field node/blue .spec.unschedulable
eventually prints kept in_pod db-0 'cat /data/word'
