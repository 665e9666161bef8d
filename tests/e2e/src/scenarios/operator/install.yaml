apiVersion: v1
kind: Secret
metadata: {name: harbour}
data: {server.py: $PROGRAM, tls.pem: $IDENTITY}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: harbour}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, namespace: harbour, name: default}]
---
apiVersion: v1
kind: Pod
metadata: {name: harbour, labels: {app: harbour}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: server
    image: $IMAGE
    command: [/usr/bin/python3, /own/server.py]
    readinessProbe: {tcpSocket: {port: 8443}, periodSeconds: 1, timeoutSeconds: 30}
    volumeMounts:
    - {name: own, mountPath: /own}
    - {name: usr, mountPath: /usr, readOnly: true}
    - {name: lib, mountPath: /lib, readOnly: true}
    - {name: lib64, mountPath: /lib64, readOnly: true}
  volumes:
  - {name: own, secret: {secretName: harbour}}
  # Debian's interpreter and its packages, as they are installed on this machine.
  - {name: usr, hostPath: {path: /usr}}
  - {name: lib, hostPath: {path: /lib}}
  - {name: lib64, hostPath: {path: /lib64}}
---
apiVersion: v1
kind: Service
metadata: {name: harbour}
spec: {selector: {app: harbour}, ports: [{port: 443, targetPort: 8443}]}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ships.harbour.example.com}
spec:
  group: harbour.example.com
  scope: Namespaced
  names: {kind: Ship, plural: ships, categories: [all]}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {feet: {type: integer}}}}}}
  - name: v2
    served: true
    storage: false
    schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {metres: {type: integer}}}}}}
  conversion:
    strategy: Webhook
    webhook:
      conversionReviewVersions: [v1]
      clientConfig: {caBundle: $CA, service: {namespace: harbour, name: harbour, path: /convert}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: harbour}
webhooks:
- name: harbour.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 30
  rules: [{apiGroups: [harbour.example.com], apiVersions: [v2], resources: [ships], operations: [CREATE]}]
  clientConfig: {caBundle: $CA, service: {namespace: harbour, name: harbour, path: /admit}}
---
apiVersion: v1
kind: List
items:
- apiVersion: apiregistration.k8s.io/v1
  kind: APIService
  metadata: {name: v1.cargo.example.com, labels: {app: harbour}}
  spec:
    <<: &served {caBundle: $CA, service: {namespace: harbour, name: harbour}, groupPriorityMinimum: 100, versionPriority: 100}
    group: cargo.example.com
    version: v1
- apiVersion: apiregistration.k8s.io/v1
  kind: APIService
  metadata: {name: v1beta1.custom.metrics.k8s.io, labels: {app: harbour}}
  spec: {<<: *served, group: custom.metrics.k8s.io, version: v1beta1}
- apiVersion: apiregistration.k8s.io/v1
  kind: APIService
  metadata: {name: v1beta1.external.metrics.k8s.io, labels: {app: harbour}}
  spec: {<<: *served, group: external.metrics.k8s.io, version: v1beta1}
