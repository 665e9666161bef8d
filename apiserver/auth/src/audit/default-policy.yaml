# Who changed what, and who entered a container. No bodies, no reads, no heartbeats.
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
  # A WebSocket is opened by a GET.
  - level: Metadata
    resources:
      - resources: [pods/exec, pods/attach, pods/portforward]
  - level: None
    verbs: [get, list, watch, head]
  - level: None
    verbs: [update, patch]
    resources:
      - {group: coordination.k8s.io, resources: [leases]}
  # Reviews change nothing.
  - level: None
    resources:
      - group: authentication.k8s.io
      - group: authorization.k8s.io
  # What the cluster's own components report.
  - level: None
    userGroups: [system:nodes]
    resources: &reports
      - {group: "*", resources: ["*/status"]}
      - {resources: [events, serviceaccounts/token]}
      - {group: events.k8s.io}
  - level: None
    users: [system:kube-controller-manager, system:kube-scheduler]
    resources: *reports
  - level: Metadata
