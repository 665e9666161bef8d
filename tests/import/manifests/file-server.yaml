apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: "${NAME}", namespace: shop}
spec: {storageClassName: local-path, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: "${NAME}", namespace: shop}
spec:
  selector: {matchLabels: {app: "${NAME}"}}
  template:
    metadata: {labels: {app: "${NAME}"}}
    spec:
      serviceAccountName: reader
      securityContext: {fsGroup: 2000}
      containers:
        - name: files
          image: images.test/busybox:1
          command: [sh, -c, "trap exit TERM; httpd -f -h /data & wait"]
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: "${NAME}"}}]
---
apiVersion: v1
kind: Service
metadata: {name: "${NAME}", namespace: shop}
spec:
  selector: {app: "${NAME}"}
  ports: [{port: 80}]
