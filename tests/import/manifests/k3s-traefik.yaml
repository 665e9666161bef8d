# What k3s's Helm controller and its load balancer make of the HelmChart traefik.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: traefik
  namespace: kube-system
  labels: {app.kubernetes.io/name: traefik, app.kubernetes.io/managed-by: Helm}
  annotations: {meta.helm.sh/release-name: traefik, meta.helm.sh/release-namespace: kube-system}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: traefik}}
  template:
    metadata: {labels: {app.kubernetes.io/name: traefik}}
    spec:
      containers:
        - name: traefik
          image: rancher/mirrored-library-traefik:3.5.1
          command: [sh, -c, "echo traefik >/tmp/index.html; trap exit TERM; httpd -f -p 8000 -h /tmp & wait"]
          ports: [{name: web, containerPort: 8000}]
---
apiVersion: v1
kind: Service
metadata:
  name: traefik
  namespace: kube-system
  labels: {app.kubernetes.io/name: traefik, app.kubernetes.io/managed-by: Helm}
  annotations: {meta.helm.sh/release-name: traefik, meta.helm.sh/release-namespace: kube-system}
  finalizers: [service.kubernetes.io/load-balancer-cleanup]
spec:
  type: LoadBalancer
  selector: {app.kubernetes.io/name: traefik}
  ports: [{name: web, port: 80, targetPort: web}]
---
# These pods hold the host's port 80. They forward nothing: kube-proxy serves the address in the Service's status.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: svclb-traefik-5f3c9a1e
  namespace: kube-system
  labels: {svccontroller.k3s.cattle.io/svcname: traefik, svccontroller.k3s.cattle.io/svcnamespace: kube-system}
  annotations:
    objectset.rio.cattle.io/owner-gvk: /v1, Kind=Service
    objectset.rio.cattle.io/owner-name: traefik
    objectset.rio.cattle.io/owner-namespace: kube-system
spec:
  selector: {matchLabels: {app: svclb-traefik-5f3c9a1e}}
  template:
    metadata:
      labels:
        app: svclb-traefik-5f3c9a1e
        svccontroller.k3s.cattle.io/svcname: traefik
        svccontroller.k3s.cattle.io/svcnamespace: kube-system
    spec:
      containers: [{name: lb-tcp-80, image: "rancher/klipper-lb:v0.4.13", ports: [{containerPort: 80, hostPort: 80}]}]
