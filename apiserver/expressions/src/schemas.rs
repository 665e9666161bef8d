//! What is known of `request` and `namespaceObject`: upstream's declarations, which lack a few
//! fields.

use std::sync::LazyLock;

use keelson_cel::{Schema, Shape};

type Fields<'a> = &'a [(&'a str, Schema)];

fn object(name: &str, fields: Fields<'_>) -> Schema {
    Schema::object(
        name,
        fields
            .iter()
            .map(|(name, schema)| ((*name).into(), schema.clone())),
    )
}

fn texts(names: &[&'static str]) -> Vec<(&'static str, Schema)> {
    names.iter().map(|name| (*name, Schema::string())).collect()
}

pub static REQUEST: LazyLock<Schema> = LazyLock::new(|| {
    let kind = object(
        "kubernetes.GroupVersionKind",
        &texts(&["group", "version", "kind"]),
    );
    let resource = object(
        "kubernetes.GroupVersionResource",
        &texts(&["group", "version", "resource"]),
    );
    let strings = Schema::list(Schema::string());
    let user = [
        texts(&["username", "uid"]),
        vec![("groups", strings.clone()), ("extra", Schema::map(strings))],
    ];
    let fields = [
        texts(&[
            "subResource",
            "requestSubResource",
            "name",
            "namespace",
            "operation",
        ]),
        vec![
            ("kind", kind.clone()),
            ("resource", resource.clone()),
            ("requestKind", kind),
            ("requestResource", resource),
            ("userInfo", object("kubernetes.UserInfo", &user.concat())),
            ("dryRun", Schema::new(Shape::Bool)),
            ("options", Schema::DYN),
        ],
    ];
    object("kubernetes.AdmissionRequest", &fields.concat())
});

pub static NAMESPACE: LazyLock<Schema> = LazyLock::new(|| {
    let (strings, labels) = (
        Schema::list(Schema::string()),
        Schema::map(Schema::string()),
    );
    let (time, number) = (Schema::new(Shape::DateTime), Schema::new(Shape::Integer));
    let metadata = [
        texts(&[
            "name",
            "generateName",
            "namespace",
            "UID",
            "resourceVersion",
        ]),
        vec![
            ("labels", labels.clone()),
            ("annotations", labels),
            ("creationTimestamp", time.clone()),
            ("deletionGracePeriodSeconds", number.clone()),
            ("deletionTimestamp", time.clone()),
            ("generation", number),
            ("finalizers", strings.clone()),
        ],
    ];
    let condition = [
        texts(&["status", "type", "message", "reason"]),
        vec![("lastTransitionTime", time)],
    ];
    let conditions = Schema::list(object("kubernetes.NamespaceCondition", &condition.concat()));
    let status = object(
        "kubernetes.NamespaceStatus",
        &[("conditions", conditions), ("phase", Schema::string())],
    );
    object(
        "kubernetes.Namespace",
        &[
            (
                "metadata",
                object("kubernetes.NamespaceMetadata", &metadata.concat()),
            ),
            (
                "spec",
                object("kubernetes.NamespaceSpec", &[("finalizers", strings)]),
            ),
            ("status", status),
        ],
    )
});
