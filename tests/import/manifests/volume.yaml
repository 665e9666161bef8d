apiVersion: v1
kind: PersistentVolume
metadata:
  name: pvc-${CLAIM_UID}
  annotations: {pv.kubernetes.io/provisioned-by: rancher.io/local-path, local.path.provisioner/selected-node: "${NODE}"}
spec:
  ${SOURCE}
  storageClassName: local-path
  persistentVolumeReclaimPolicy: Delete
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Gi}
  claimRef: {apiVersion: v1, kind: PersistentVolumeClaim, namespace: shop, name: "${CLAIM}", uid: "${CLAIM_UID}"}
  nodeAffinity:
    required:
      nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: ["${NODE}"]}]}]
