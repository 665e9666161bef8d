# A static pod with the settings of kube-vip. It holds the address without an election.
apiVersion: v1
kind: Pod
metadata: {name: kube-vip, namespace: kube-system}
spec:
  hostNetwork: true
  containers:
    - name: kube-vip
      image: images.test/kube-vip:1
      command: [sh, -c, "ip address add $address dev eth0; trap 'ip address del $address/32 dev eth0; exit' TERM; sleep 2147483647 & wait"]
      env: [{name: address, value: 198.18.0.100}, {name: cp_enable, value: "true"}, {name: vip_arp, value: "true"}]
      securityContext: {capabilities: {add: [NET_ADMIN]}}
