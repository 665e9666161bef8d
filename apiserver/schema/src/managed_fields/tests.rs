use futures::executor::block_on;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use super::*;

const NOW: &str = "2026-01-02T03:04:05Z";

struct Deployment;

impl Versions for Deployment {
    fn own(&self) -> SchemaNode<'_> {
        crate::builtin().kind("apps", "v1", "Deployment").into()
    }

    fn other(&self, _: &str) -> Option<SchemaNode<'_>> {
        None
    }

    async fn convert(
        &self,
        _: Vec<Value>,
        from: &str,
        to: &str,
    ) -> Result<Vec<Value>, StatusError> {
        panic!("a kind of one version is converted from {from} to {to}")
    }
}

fn who(manager: &str, operation: Operation) -> Identity {
    let (manager, api_version) = (manager.to_owned(), "apps/v1".to_owned());
    Identity {
        manager,
        operation,
        api_version,
        subresource: String::new(),
    }
}

fn object(spec: Value) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "a", "uid": "1"}, "spec": spec})
}

fn config(spec: Value) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "a"}, "spec": spec})
}

/// A new object that `kubectl create` made.
fn created(spec: Value) -> (Value, Entries) {
    let (object, mut entries) = (object(spec), Entries::default());
    block_on(update(
        &Deployment,
        &json!({}),
        &object,
        &mut entries,
        &who("kubectl-create", Operation::Update),
        NOW,
    ))
    .unwrap();
    (object, entries)
}

fn applied(
    live: &(Value, Entries),
    manager: &str,
    spec: Value,
    force: bool,
) -> Result<(Value, Entries), Rejection> {
    let who = who(manager, Operation::Apply);
    block_on(apply(
        &Deployment,
        &live.0,
        &config(spec),
        live.1.clone(),
        &who,
        force,
        NOW,
    ))
    .map(|new| (new.object, new.entries))
}

fn fields_of(entries: &Entries, manager: &str) -> Vec<String> {
    let entry = entries.0.iter().find(|entry| entry.who.manager == manager);
    entry.map(|entry| entry.fields.paths()).unwrap_or_default()
}

#[test]
fn a_new_object_belongs_to_who_made_it() {
    let template = json!({"metadata": {"labels": {"app": "a"}}, "spec": {
        "containers": [{"name": "web", "image": "x:1", "resources": {}, "ports": [{"containerPort": 80, "protocol": "TCP"}]}],
        "securityContext": {}, "dnsPolicy": "ClusterFirst"}});
    let (_, entries) = created(
        json!({"replicas": 1, "selector": {"matchLabels": {"app": "a"}},
        "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%"}}, "template": template}),
    );
    // What a cluster of upstream's shows for such a Deployment.
    let expected = json!([{"manager": "kubectl-create", "operation": "Update", "apiVersion": "apps/v1", "time": NOW,
        "fieldsType": "FieldsV1", "fieldsV1": {"f:spec": {
            "f:replicas": {}, "f:selector": {},
            "f:strategy": {"f:rollingUpdate": {".": {}, "f:maxSurge": {}}, "f:type": {}},
            "f:template": {
                "f:metadata": {"f:labels": {".": {}, "f:app": {}}},
                "f:spec": {
                    "f:containers": {"k:{\"name\":\"web\"}": {".": {}, "f:image": {}, "f:name": {},
                        "f:ports": {".": {}, "k:{\"containerPort\":80,\"protocol\":\"TCP\"}":
                            {".": {}, "f:containerPort": {}, "f:protocol": {}}},
                        "f:resources": {}}},
                    "f:dnsPolicy": {}, "f:securityContext": {}}}}}}]);
    let encoded = entries.encode().unwrap();
    assert_eq!(encoded, expected);
    assert_eq!(
        Entries::decode(&encoded)
            .unwrap()
            .encode()
            .unwrap()
            .to_string(),
        encoded.to_string()
    );
}

#[test]
fn a_change_takes_the_field_from_who_had_it() {
    let (old, mut entries) = created(json!({"replicas": 1, "paused": true, "minReadySeconds": 5}));
    let new = object(json!({"replicas": 2, "minReadySeconds": 5}));
    block_on(update(
        &Deployment,
        &old,
        &new,
        &mut entries,
        &who("scaler", Operation::Update),
        NOW,
    ))
    .unwrap();
    assert_eq!(
        fields_of(&entries, "kubectl-create"),
        [".spec.minReadySeconds"]
    );
    assert_eq!(fields_of(&entries, "scaler"), [".spec.replicas"]);

    // Nobody is asked whose fields an object has that was there before they were kept.
    let mut none = Entries::default();
    block_on(update(
        &Deployment,
        &old,
        &new,
        &mut none,
        &who("scaler", Operation::Update),
        NOW,
    ))
    .unwrap();
    assert!(none.is_empty());
}

#[test]
fn who_applies_may_not_change_what_others_own_unless_by_force() {
    let live = created(json!({"replicas": 1, "minReadySeconds": 5}));
    let wanted = json!({"replicas": 3, "minReadySeconds": 5});
    let refused = applied(&live, "me", wanted.clone(), false).unwrap_err();
    assert_eq!(
        refused.to_string(),
        r#"Apply failed with 1 conflict: conflict with "kubectl-create" using apps/v1: .spec.replicas"#
    );
    let refused = applied(
        &live,
        "me",
        json!({"replicas": 3, "minReadySeconds": 6}),
        false,
    )
    .unwrap_err();
    assert_eq!(
        refused.to_string(),
        "Apply failed with 2 conflicts: conflicts with \"kubectl-create\" using apps/v1:\n- .spec.minReadySeconds\n- \
         .spec.replicas"
    );
    let (new, entries) = applied(&live, "me", wanted, true).unwrap();
    assert_eq!(new["spec"]["replicas"], 3);
    assert_eq!(
        fields_of(&entries, "me"),
        [".spec.minReadySeconds", ".spec.replicas"]
    );
    assert_eq!(
        fields_of(&entries, "kubectl-create"),
        [".spec.minReadySeconds"]
    );
}

#[test]
fn what_is_no_longer_applied_goes_unless_others_own_it() {
    let first = json!({"replicas": 1, "paused": true, "template": {"metadata": {"labels": {"a": "1", "b": "2"}}}});
    let start = (json!({}), Entries::default());
    let live = applied(&start, "me", first.clone(), false).unwrap();
    let live = applied(&live, "you", json!({"replicas": 1}), false).unwrap();
    let (new, entries) = applied(
        &live,
        "me",
        json!({"template": {"metadata": {"labels": {"a": "1"}}}}),
        false,
    )
    .unwrap();
    assert_eq!(
        new["spec"],
        json!({"replicas": 1, "template": {"metadata": {"labels": {"a": "1"}}}})
    );
    assert_eq!(
        fields_of(&entries, "me"),
        [".spec.template.metadata.labels.a"]
    );
    assert_eq!(fields_of(&entries, "you"), [".spec.replicas"]);
}

#[test]
fn items_are_merged_by_their_keys() {
    let containers = |list: &[(&str, &str)]| {
        let list: Vec<_> = list
            .iter()
            .map(|(name, image)| json!({"name": name, "image": image}))
            .collect();
        json!({"template": {"spec": {"containers": list}}})
    };
    let names = |object: &Value| {
        let list = object["spec"]["template"]["spec"]["containers"]
            .as_array()
            .unwrap()
            .clone();
        list.iter()
            .map(|item| item["name"].as_str().unwrap().to_owned())
            .collect::<Vec<_>>()
            .join(" ")
    };
    let live = created(containers(&[("a", "1"), ("x", "1"), ("b", "1")]));
    let table: [(&[(&str, &str)], &str); 4] = [
        (&[("b", "1"), ("a", "1")], "x b a"),
        (&[("a", "1"), ("n", "1"), ("b", "1")], "a x n b"),
        (&[("n", "1")], "a x b n"),
        (&[("x", "1")], "a x b"),
    ];
    for (wanted, expected) in table {
        let (new, _) = applied(&live, "me", containers(wanted), false).unwrap();
        assert_eq!(names(&new), expected, "{wanted:?}");
    }
    let twice = applied(&live, "me", containers(&[("n", "1"), ("n", "2")]), false).unwrap_err();
    assert_eq!(
        twice.to_string(),
        r#".spec.template.spec.containers: duplicate entries for key [name="n"]"#
    );
    let unknown = applied(&live, "me", json!({"nothing": 1}), false).unwrap_err();
    assert_eq!(
        unknown.to_string(),
        ".spec.nothing: field not declared in schema"
    );
}

#[test]
fn kubectl_moves_over_from_its_old_way_without_a_conflict() {
    let (mut live, entries) = created(json!({"replicas": 1, "minReadySeconds": 5}));
    let last = config(json!({"replicas": 1})).to_string();
    keelson_objects::meta::set_annotation(
        &mut live,
        "kubectl.kubernetes.io/last-applied-configuration",
        &last,
    );
    let live = (live, entries);
    let (new, _) = applied(&live, "kubectl", json!({"replicas": 2}), false).unwrap();
    assert_eq!(new["spec"]["replicas"], 2);
    let renewed =
        keelson_objects::meta::annotation(&new, "kubectl.kubernetes.io/last-applied-configuration")
            .unwrap();
    assert_eq!(
        serde_json::from_str::<Value>(renewed).unwrap(),
        config(json!({"replicas": 2}))
    );
    let refused = applied(&live, "kubectl", json!({"minReadySeconds": 6}), false).unwrap_err();
    assert!(
        refused.to_string().ends_with(".spec.minReadySeconds"),
        "{refused}"
    );
}

#[test]
fn null_takes_from_a_map_or_a_list_only_what_was_ones_own() {
    let template = |labels: Value, volumes: Value| json!({"template": {"metadata": {"labels": labels}, "spec": {"volumes": volumes}}});
    let theirs = template(json!({"theirs": "1"}), json!([{"name": "theirs"}]));
    let shared = applied(
        &created(theirs.clone()),
        "helm",
        template(json!({"own": "1"}), json!([{"name": "own"}])),
        false,
    )
    .unwrap();
    let (left, _) = applied(&shared, "helm", template(Value::Null, Value::Null), false).unwrap();
    assert_eq!(left["spec"], theirs);
}

#[test]
fn the_oldest_updaters_are_joined() {
    let (mut live, mut entries) = (json!({}), Entries::default());
    for number in 0..20 {
        let mut new = live.clone();
        new["metadata"]["labels"][format!("l{number}")] = json!("x");
        let time = format!("2026-01-02T03:04:{number:02}Z");
        block_on(update(
            &Deployment,
            &live,
            &new,
            &mut entries,
            &who(&format!("m{number}"), Operation::Update),
            &time,
        ))
        .unwrap();
        live = new;
    }
    assert_eq!(entries.0.len(), 10);
    let joined = fields_of(&entries, "ancient-changes");
    assert!(
        joined.contains(&".metadata.labels.l0".to_owned())
            && joined.contains(&".metadata.labels.l10".to_owned())
    );
    assert_eq!(fields_of(&entries, "m19"), [".metadata.labels.l19"]);
}
