# Writers on two nodes share a volume through restarts, a reboot, a drain and a pulled plug, and no other pod reaches it.
guest blue
guest green
companion server
up server
await_login blue green
join blue worker
join green worker

step "Pods on two nodes append to one file under a lock"
shared_claim shared standard
writer blue
await_progress blue
writer green
await_progress green blue
is_served_by blue
check_lines blue green

step "A pod of another namespace does not reach the volume from a node that may"
endpoint=$(volume_field shared '.metadata.annotations.keelson\.dev/nfs-server' | cut -d '"' -f 4)
ip=${endpoint%:*} port=${endpoint#*:}
kubectl create namespace other
eventually kubectl get serviceaccount default --namespace=other
kubectl create --namespace=other --filename=- <<END
{apiVersion: v1, kind: Pod, metadata: {name: own-network},
    spec: $(pod_spec 'nodeSelector: {kubernetes.io/hostname: green}' 'securityContext: {privileged: true}')}
---
{apiVersion: v1, kind: Pod, metadata: {name: host-network}, spec: $(pod_spec 'nodeSelector: {kubernetes.io/hostname: green}, hostNetwork: true')}
---
{apiVersion: v1, kind: Service, metadata: {name: detour}, spec: {type: NodePort, ports: [{port: 2049, nodePort: 32049}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: detour, labels: {kubernetes.io/service-name: detour}},
    addressType: IPv4, ports: [{port: $port}], endpoints: [{addresses: [$ip]}]}
END
in_other() { kubectl exec --namespace=other "$1" -- sh -ec "$2"; }
# Its packets do arrive, so it is the server that turns it away.
eventually in_other own-network "nc -w 5 $ip $port </dev/null"
eventually in_other host-network true
fails in_other own-network "timeout -s KILL 20 mount -t nfs4 -o vers=4.2,addr=$ip,port=$port $ip:/ /tmp"
fails in_other host-network "nc -w 5 $ip $port </dev/null"
fails in_other own-network "nc -w 5 $(address green) 32049 </dev/null"
kubectl delete namespace other --wait=false

step "A restart of the agents restarts no container"
for name in blue green; do on $name pkill --signal KILL --exact nodeagent; done
shared_pod late green
await_pods late
await_progress blue green
prints '0 0' writers_restarts
prints "*$endpoint*" volume_field shared .metadata.annotations
kubectl delete pod late

step "The writers go on after a reboot of the volume's node"
reboot_guest blue
await_progress green blue
check_lines blue green

step "A drain moves the volume, and evicts its pods on both nodes"
on server keelson node drain blue
is_served_by green
kubectl uncordon blue
await_progress green blue
check_lines blue green

step "While the volume's node has no power, \`why\` names it, and a pod with unwritten data can be deleted"
shared_pod doomed blue
await_pods doomed
in_pod doomed '(while :; do head -c 1048576 /dev/zero >/data/noise; done) >/dev/null 2>&1 &'
power_cut green
eventually prints '*node/green*' on server sh -c 'keelson why pod/doomed || true'
kubectl delete pod doomed --grace-period=1 --wait=false
eventually prints '' kubectl get pod doomed --ignore-not-found --output=name

step "A machine whose pod waits for it still shuts down"
reboot_guest blue

step "The node returns, and no synced line is lost"
power_on green
await_login green
await_progress green blue
check_lines blue green

step "Nothing is left after the last pod"
kubectl delete deployment blue green
for name in blue green; do
    eventually prints '' on $name sh -c 'grep -E " nfs(4|d) " /proc/mounts; nft list tables | grep keelson-nfs; true'
done
