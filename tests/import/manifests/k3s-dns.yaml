# A DNS server that has an address for every name, in the place of CoreDNS.
apiVersion: apps/v1
kind: Deployment
metadata: {name: coredns, namespace: kube-system}
spec:
  selector: {matchLabels: {k8s-app: kube-dns}}
  template:
    metadata: {labels: {k8s-app: kube-dns}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: coredns
          image: images.test/python:1
          command: [python3, -c]
          args:
            - |
              import socket
              server = socket.socket(type=socket.SOCK_DGRAM)
              server.bind(("", 53))
              while True:
                  query, client = server.recvfrom(512)
                  header, record = bytes.fromhex("81800001000100000000"), bytes.fromhex("c00c000100010000001e0004c612000b")
                  server.sendto(query[:2] + header + query[12:] + record, client)
---
apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system}
spec:
  clusterIP: 10.43.0.10
  selector: {k8s-app: kube-dns}
  ports: [{port: 53, protocol: UDP}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: coredns, namespace: kube-system}
data:
  NodeHosts: |
    198.18.0.11 alpha
    198.18.0.12 beta
    198.18.0.13 gamma
