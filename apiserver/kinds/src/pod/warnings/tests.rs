use serde_json::json;

use super::*;

#[test]
fn what_is_hardly_meant_is_told() {
    let port = |more: Value| json!({"ports": [{"containerPort": 80, "protocol": "TCP"}, more]});
    let table = [
        (
            json!({"nodeSelector": {"node-role.kubernetes.io/master": ""}}),
            r#"spec.nodeSelector[node-role.kubernetes.io/master]: use "node-role.kubernetes.io/control-plane" instead"#,
        ),
        (
            json!({"topologySpreadConstraints": [{"topologyKey": "zone"}]}),
            "spec.topologySpreadConstraints[0].labelSelector: a null labelSelector results in matching no pod",
        ),
        (
            json!({"containers": [{"resources": {"limits": {"memory": "100m", "cpu": "100m"}}}]}),
            r#"spec.containers[0].resources.limits[memory]: fractional byte value "100m" is invalid, must be an integer"#,
        ),
        (
            json!({"containers": [port(json!({"containerPort": 80, "protocol": "TCP", "hostPort": 80}))]}),
            "spec.containers[0].ports[1]: overlapping port definition with spec.containers[0].ports[0]",
        ),
        (
            json!({"volumes": [{"name": "v", "secret": {"secretName": "s", "items": [{"path": "a"}, {"path": "ab"}, {"path": "a/b"}]}}]}),
            r#"volume "v" (Secret "s"): overlapping paths: "a/b" with "a""#,
        ),
        (
            json!({"volumes": [{"name": "v", "projected": {"sources": [{}]}}]}),
            r#"volume "v" (Projected) has no sources provided"#,
        ),
        (
            json!({"imagePullSecrets": [{}]}),
            r#"spec.imagePullSecrets[0].name: invalid empty name """#,
        ),
    ];
    for (spec, expected) in table {
        assert_eq!(of_pod(&json!({ "spec": spec }), None), [expected]);
    }
}

#[test]
fn an_annotation_is_well_beside_its_field() {
    let metadata =
        json!({"annotations": {"seccomp.security.alpha.kubernetes.io/pod": "runtime/default"}});
    let told = |spec: Value| {
        of_pod(
            &json!({"metadata": metadata, "spec": spec}),
            Some(&Path::root("template")),
        )
    };
    assert_eq!(
        told(json!({})),
        [
            r#"template.metadata.annotations[seccomp.security.alpha.kubernetes.io/pod]: non-functional in v1.27+; use the "seccompProfile" field instead"#
        ]
    );
    assert!(
        told(json!({"securityContext": {"seccompProfile": {"type": "RuntimeDefault"}}})).is_empty()
    );
}
