# Rancher's provisioner. Its image is a stand-in, and `provision` does its work.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: local-path
  annotations: {storageclass.kubernetes.io/is-default-class: "true", defaultVolumeType: local}
provisioner: rancher.io/local-path
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: v1
kind: ConfigMap
metadata: {name: local-path-config, namespace: "${NAMESPACE}"}
data:
  config.json: '{"nodePathMap": [{"node": "DEFAULT_PATH_FOR_NON_LISTED_NODES", "paths": ["${STORAGE}"]}]}'
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: local-path-provisioner, namespace: "${NAMESPACE}"}
spec:
  selector: {matchLabels: {app: local-path-provisioner}}
  template:
    metadata: {labels: {app: local-path-provisioner}}
    spec:
      containers: [{name: local-path-provisioner, image: "rancher/local-path-provisioner:v0.0.32"}]
