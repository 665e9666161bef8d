# A pod that serves its node's name at a node port, and notes on the node how it ends.
apiVersion: v1
kind: Pod
metadata: {name: "${NODE}", namespace: shop, labels: {page: "${NODE}"}}
spec:
  nodeName: ${NODE}
  containers:
    - name: page
      image: images.test/busybox:1
      command: [sh, -c, "echo ${NODE} >/tmp/index.html; trap 'echo signal >>/notes/end; exit' TERM; httpd -f -h /tmp & wait"]
      ports: [{containerPort: 80}]
      lifecycle: {preStop: {exec: {command: [sh, -c, "echo hook >>/notes/end"]}}}
      volumeMounts: [{name: notes, mountPath: /notes}]
  volumes: [{name: notes, hostPath: {path: /var/lib/notes}}]
---
apiVersion: v1
kind: Service
metadata: {name: "${NODE}", namespace: shop}
spec:
  type: NodePort
  selector: {page: "${NODE}"}
  ports: [{port: 80, nodePort: ${PORT}}]
