//! Manifests of every kind. They leave out what the server defaults or allocates, and spell values
//! as people do.

use base64::{Engine, engine::general_purpose::STANDARD};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use serde_json::{Value, json};

/// Returns all manifests. One without a name gets a number.
pub fn all() -> Vec<Value> {
    let groups = [
        core(),
        workloads(),
        network(),
        storage(),
        access(),
        admission(),
        devices(),
        others(),
    ];
    let complete = |(number, (api_version, kind, mut object)): (usize, Sample)| {
        object["apiVersion"] = api_version.into();
        object["kind"] = kind.into();
        if object["metadata"]["name"].is_null() {
            object["metadata"]["name"] = format!("sample-{number}").into();
        }
        object
    };
    groups
        .into_iter()
        .flatten()
        .enumerate()
        .map(complete)
        .collect()
}

/// An apiVersion, a kind, and the rest of the manifest.
type Sample = (&'static str, &'static str, Value);

/// Returns a CustomResourceDefinition whose schema has defaults inside of defaults.
pub fn definition(kind: &str) -> Value {
    let size = json!({"type": "object", "default": {}, "properties": {"width": {"type": "integer", "default": 3}}});
    let port = json!({"type": "object", "required": ["port"],
        "properties": {"port": {"type": "integer"}, "protocol": {"type": "string", "default": "TCP"}}});
    let ports = json!({"type": "array", "items": port,
        "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["port", "protocol"]});
    let spec = json!({"type": "object", "properties": {"size": size, "ports": ports, "ratio": {"type": "number"}}});
    let status = json!({"type": "object", "default": {}, "properties": {"phase": {"type": "string", "default": "New"}}});
    let schema = json!({"type": "object", "properties": {"spec": spec, "status": status}});
    let plural = format!("{}s", kind.to_lowercase());
    json!({"metadata": {"name": format!("{plural}.example.com")}, "spec": {
        "group": "example.com", "scope": "Namespaced", "names": {"plural": plural, "kind": kind},
        "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
            "schema": {"openAPIV3Schema": schema}}]}})
}

fn pod_spec() -> Value {
    json!({
        "containers": [{
            "name": "web", "image": "web:1", "ports": [{"containerPort": 80}],
            "env": [{"name": "EMPTY", "value": ""}, {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}],
            "resources": {"limits": {"cpu": 0.5, "memory": "1024Mi"}},
            "readinessProbe": {"httpGet": {"port": 80}},
            "volumeMounts": [{"name": "config", "mountPath": "/config", "readOnly": false}],
        }],
        "volumes": [{"name": "config", "configMap": {"name": "web"}}, {"name": "scratch"}],
    })
}

fn template() -> Value {
    json!({"metadata": {"labels": {"app": "web"}, "creationTimestamp": null}, "spec": pod_spec()})
}

fn claim_spec() -> Value {
    json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1024Mi"}}})
}

fn core() -> Vec<Sample> {
    let limits = json!([{"type": "Container", "max": {"ephemeral-storage": "2048Mi"}}]);
    let mut tolerant = pod_spec();
    tolerant["tolerations"] = json!([{"key": "dedicated", "operator": "Exists"}]);
    let about = json!({"kind": "Pod", "namespace": "default", "name": "web"});
    vec![
        (
            "v1",
            "ConfigMap",
            json!({"data": {"key": "value"}, "binaryData": {}}),
        ),
        ("v1", "Secret", json!({"data": {"key": "dg=="}})),
        ("v1", "Secret", json!({"stringData": {"key": "value"}})),
        (
            "v1",
            "Namespace",
            json!({"metadata": {"labels": {"team": "a"}}}),
        ),
        ("v1", "Node", json!({"spec": {"podCIDR": "10.9.0.0/24"}})),
        ("v1", "Pod", json!({"spec": pod_spec()})),
        ("v1", "Pod", json!({"spec": tolerant})),
        ("v1", "PodTemplate", json!({"template": template()})),
        (
            "v1",
            "ServiceAccount",
            json!({"imagePullSecrets": [{"name": "registry"}]}),
        ),
        (
            "v1",
            "Event",
            json!({"involvedObject": about, "reason": "Tested", "message": "m"}),
        ),
        (
            "v1",
            "LimitRange",
            json!({"metadata": {"namespace": "default"}, "spec": {"limits": limits}}),
        ),
        (
            "v1",
            "ResourceQuota",
            json!({"spec": {"hard": {"count/things.example.com": 1000}}}),
        ),
    ]
}

fn workloads() -> Vec<Sample> {
    let selector = json!({"matchLabels": {"app": "web"}});
    let with = |more: Value| {
        let mut spec = json!({"selector": selector, "template": template()});
        more.as_object()
            .into_iter()
            .flatten()
            .for_each(|(name, value)| spec[name] = value.clone());
        json!({"spec": spec})
    };
    let mut job = json!({"template": template()});
    job["template"]["spec"]["restartPolicy"] = "Never".into();
    let claims = json!([{"metadata": {"name": "data"}, "spec": claim_spec()}]);
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
    let scaler = json!({"scaleTargetRef": target, "maxReplicas": 3});
    let mut tuned = scaler.clone();
    tuned["behavior"] = json!({"scaleDown": {"stabilizationWindowSeconds": 60}});
    vec![
        (
            "v1",
            "ReplicationController",
            json!({"spec": {"template": template()}}),
        ),
        ("apps/v1", "Deployment", with(json!({}))),
        (
            "apps/v1",
            "Deployment",
            with(json!({"strategy": {"type": "Recreate"}})),
        ),
        ("apps/v1", "Deployment", with(json!({"strategy": {}}))),
        ("apps/v1", "ReplicaSet", with(json!({}))),
        ("apps/v1", "DaemonSet", with(json!({}))),
        (
            "apps/v1",
            "DaemonSet",
            with(json!({"updateStrategy": {"type": "RollingUpdate"}})),
        ),
        ("apps/v1", "StatefulSet", with(json!({}))),
        (
            "apps/v1",
            "StatefulSet",
            with(json!({"updateStrategy": {"type": "RollingUpdate"}})),
        ),
        (
            "apps/v1",
            "StatefulSet",
            with(json!({"volumeClaimTemplates": claims})),
        ),
        (
            "apps/v1",
            "ControllerRevision",
            json!({"revision": 1, "data": {"spec": {}}}),
        ),
        ("batch/v1", "Job", json!({"spec": job})),
        (
            "batch/v1",
            "CronJob",
            json!({"spec": {"schedule": "@daily", "jobTemplate": {"spec": job}}}),
        ),
        (
            "autoscaling/v1",
            "HorizontalPodAutoscaler",
            json!({"spec": scaler}),
        ),
        (
            "autoscaling/v2",
            "HorizontalPodAutoscaler",
            json!({"spec": scaler}),
        ),
        (
            "autoscaling/v2",
            "HorizontalPodAutoscaler",
            json!({"spec": tuned}),
        ),
        (
            "policy/v1",
            "PodDisruptionBudget",
            json!({"spec": {"selector": selector, "minAvailable": 1}}),
        ),
    ]
}

fn network() -> Vec<Sample> {
    let ports = json!([{"port": 80}]);
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let parent = json!({"resource": "things", "group": "example.com", "name": "a"});
    let balancer =
        json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": ports});
    vec![
        (
            "v1",
            "Service",
            json!({"spec": {"ports": ports, "selector": {"app": "web"}}}),
        ),
        (
            "v1",
            "Service",
            json!({"spec": {"ports": ports, "clusterIP": "None"}}),
        ),
        (
            "v1",
            "Service",
            json!({"spec": {"ports": ports, "type": "NodePort", "sessionAffinity": "ClientIP"}}),
        ),
        ("v1", "Service", json!({"spec": balancer})),
        (
            "v1",
            "Service",
            json!({"spec": {"type": "ExternalName", "externalName": "example.com"}}),
        ),
        (
            "v1",
            "Endpoints",
            json!({"subsets": [{"addresses": [{"ip": "10.9.0.1"}], "ports": ports}]}),
        ),
        (
            "discovery.k8s.io/v1",
            "EndpointSlice",
            json!({"addressType": "IPv4", "endpoints": [{"addresses": ["10.9.0.1"]}], "ports": ports}),
        ),
        (
            "networking.k8s.io/v1",
            "Ingress",
            json!({"spec": {"defaultBackend": backend}}),
        ),
        (
            "networking.k8s.io/v1",
            "IngressClass",
            json!({"spec": {"controller": "example.com/ingress"}}),
        ),
        (
            "networking.k8s.io/v1",
            "NetworkPolicy",
            json!({"spec": {"podSelector": {}, "egress": [{"ports": ports}]}}),
        ),
        (
            "networking.k8s.io/v1",
            "IPAddress",
            json!({"metadata": {"name": "192.0.2.1"}, "spec": {"parentRef": parent}}),
        ),
        (
            "networking.k8s.io/v1",
            "ServiceCIDR",
            json!({"spec": {"cidrs": ["10.250.0.0/24"]}}),
        ),
    ]
}

fn storage() -> Vec<Sample> {
    const GROUP: &str = "storage.k8s.io/v1";
    let volume = json!({"capacity": {"storage": "1024Mi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/v"}});
    let attachment = json!({"attacher": "csi.example.com", "nodeName": "n", "source": {"persistentVolumeName": "v"}});
    vec![
        ("v1", "PersistentVolume", json!({"spec": volume})),
        ("v1", "PersistentVolumeClaim", json!({"spec": claim_spec()})),
        (
            GROUP,
            "StorageClass",
            json!({"provisioner": "csi.example.com"}),
        ),
        (GROUP, "CSIDriver", json!({"spec": {}})),
        (
            GROUP,
            "CSINode",
            json!({"spec": {"drivers": [{"name": "csi.example.com", "nodeID": "n"}]}}),
        ),
        (
            GROUP,
            "CSIStorageCapacity",
            json!({"storageClassName": "fast", "capacity": "1024Mi"}),
        ),
        (GROUP, "VolumeAttachment", json!({"spec": attachment})),
        (
            GROUP,
            "VolumeAttributesClass",
            json!({"driverName": "csi.example.com", "parameters": {"iops": "1"}}),
        ),
    ]
}

fn access() -> Vec<Sample> {
    const RBAC: &str = "rbac.authorization.k8s.io/v1";
    const CERTIFICATES: &str = "certificates.k8s.io/v1";
    let rules = json!({"rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]});
    let binding = json!({"roleRef": {"kind": "ClusterRole", "name": "view"}, "subjects": [{"kind": "User", "name": "ann"}]});
    let (key, mut authority) = (
        KeyPair::generate().expect("a key"),
        CertificateParams::default(),
    );
    let request = authority.serialize_request(&key).expect("a request");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let signing = json!({"signerName": "example.com/a", "usages": ["client auth"],
        "request": STANDARD.encode(request.pem().expect("PEM"))});
    let of_pod = json!({"signerName": "example.com/a", "stubPKCS10Request": STANDARD.encode(request.der()),
        "podName": "web", "podUID": "1", "nodeName": "n", "nodeUID": "2",
        "serviceAccountName": "default", "serviceAccountUID": "3"});
    let bundle = authority.self_signed(&key).expect("a certificate").pem();
    vec![
        (RBAC, "Role", rules.clone()),
        (RBAC, "ClusterRole", rules),
        (RBAC, "RoleBinding", binding.clone()),
        (RBAC, "ClusterRoleBinding", binding),
        (
            CERTIFICATES,
            "CertificateSigningRequest",
            json!({"spec": signing}),
        ),
        (
            CERTIFICATES,
            "PodCertificateRequest",
            json!({"spec": of_pod}),
        ),
        (
            CERTIFICATES,
            "ClusterTrustBundle",
            json!({"spec": {"trustBundle": bundle}}),
        ),
    ]
}

/// None of these matches a request of the test.
fn admission() -> Vec<Sample> {
    const GROUP: &str = "admissionregistration.k8s.io/v1";
    let rules = json!([{"apiGroups": ["none.example.com"], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["things"]}]);
    let webhooks = json!({"webhooks": [{"name": "hook.example.com", "rules": rules, "sideEffects": "None",
        "admissionReviewVersions": ["v1"], "clientConfig": {"service": {"namespace": "default", "name": "hook"}}}]});
    let constraints = json!({"resourceRules": rules});
    let validating =
        json!({"matchConstraints": constraints, "validations": [{"expression": "true"}]});
    let mutating = json!({"matchConstraints": constraints, "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": "[JSONPatch{op: 'remove', path: '/a'}]"}}]});
    vec![
        (GROUP, "ValidatingWebhookConfiguration", webhooks.clone()),
        (GROUP, "MutatingWebhookConfiguration", webhooks),
        (
            GROUP,
            "ValidatingAdmissionPolicy",
            json!({"spec": validating}),
        ),
        (GROUP, "MutatingAdmissionPolicy", json!({"spec": mutating})),
        (
            GROUP,
            "ValidatingAdmissionPolicyBinding",
            json!({"spec": {"policyName": "a", "validationActions": ["Deny"]}}),
        ),
        (
            GROUP,
            "MutatingAdmissionPolicyBinding",
            json!({"spec": {"policyName": "a", "matchResources": constraints}}),
        ),
    ]
}

fn devices() -> Vec<Sample> {
    const GROUP: &str = "resource.k8s.io/v1";
    let claim =
        json!({"devices": {"requests": [{"name": "gpu", "exactly": {"deviceClassName": "gpus"}}]}});
    let taint = json!({"key": "example.com/broken", "effect": "NoSchedule"});
    let slice = json!({"driver": "example.com", "pool": {"name": "p", "generation": 1, "resourceSliceCount": 1},
        "allNodes": true, "devices": [{"name": "gpu", "taints": [taint]}]});
    vec![
        (
            GROUP,
            "DeviceClass",
            json!({"spec": {"selectors": [{"cel": {"expression": "device.driver == 'a'"}}]}}),
        ),
        (GROUP, "ResourceClaim", json!({"spec": claim})),
        (
            GROUP,
            "ResourceClaimTemplate",
            json!({"spec": {"spec": claim}}),
        ),
        (GROUP, "ResourceSlice", json!({"spec": slice})),
        (
            GROUP,
            "DeviceTaintRule",
            json!({"spec": {"deviceSelector": {"driver": "example.com"}, "taint": taint}}),
        ),
    ]
}

fn others() -> Vec<Sample> {
    const FLOW_CONTROL: &str = "flowcontrol.apiserver.k8s.io/v1";
    let event = json!({"eventTime": "2026-01-01T00:00:00.000000Z", "type": "Normal", "reason": "Tested", "action": "Test",
        "reportingController": "example.com/tester", "reportingInstance": "a",
        "regarding": {"kind": "Pod", "namespace": "default", "name": "web"}});
    let service = json!({"metadata": {"name": "v1.remote.example.com"}, "spec": {
        "group": "remote.example.com", "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 10,
        "service": {"namespace": "default", "name": "absent"}}});
    let limited =
        json!({"type": "Limited", "limited": {"limitResponse": {"type": "Queue", "queuing": {}}}});
    vec![
        (
            "apiextensions.k8s.io/v1",
            "CustomResourceDefinition",
            definition("Gadget"),
        ),
        (
            "example.com/v1",
            "Widget",
            json!({"spec": {"ports": [{"port": 80}], "ratio": 1.0}}),
        ),
        ("apiregistration.k8s.io/v1", "APIService", service),
        (
            "coordination.k8s.io/v1",
            "Lease",
            json!({"spec": {"holderIdentity": "a"}}),
        ),
        ("events.k8s.io/v1", "Event", event),
        (
            "node.k8s.io/v1",
            "RuntimeClass",
            json!({"handler": "runc", "overhead": {"podFixed": {"cpu": "0.1"}}}),
        ),
        (
            "scheduling.k8s.io/v1",
            "PriorityClass",
            json!({"value": 10}),
        ),
        (
            "storagemigration.k8s.io/v1",
            "StorageVersionMigration",
            json!({"spec": {"resource": {"resource": "secrets"}}}),
        ),
        (
            FLOW_CONTROL,
            "FlowSchema",
            json!({"spec": {"priorityLevelConfiguration": {"name": "low"}}}),
        ),
        (
            FLOW_CONTROL,
            "PriorityLevelConfiguration",
            json!({"spec": limited}),
        ),
    ]
}
