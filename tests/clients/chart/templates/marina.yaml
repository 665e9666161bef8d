apiVersion: helm.example.com/v1
kind: Boat
metadata: {name: marina}
spec: {color: {{ .Values.color }}, masts: {{ .Values.masts | default 2 }} }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: marina}
spec:
  selector: {matchLabels: {app: marina}}
  template:
    metadata: {labels: {app: marina}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: {{ .Values.image }}
        command: [sh, -c, "echo {{ .Values.color }} > /tmp/index.html; exec httpd -f -h /tmp"]
---
apiVersion: v1
kind: Service
metadata: {name: marina}
spec: {selector: {app: marina}, ports: [{port: 80}]}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate
  annotations: {helm.sh/hook: "pre-install,pre-upgrade"}
spec:
  template:
    spec:
      restartPolicy: Never
      containers: [{name: migrate, image: "{{ .Values.image }}", command: [echo, "{{ .Release.Revision }}"]}]
---
apiVersion: v1
kind: Pod
metadata:
  name: visitor
  annotations: {helm.sh/hook: test}
spec:
  restartPolicy: Never
  containers:
  - name: visitor
    image: {{ .Values.image }}
    command: [sh, -c, "until timeout 5 wget -qO- http://marina | grep {{ .Values.color }}; do sleep 1; done"]
