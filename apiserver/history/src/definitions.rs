//! Cuts a stored CustomResourceDefinition down to what discovery reads of it, without parsing its
//! schemas.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The members of a JSON object, each as it is written.
type Members<'a> = BTreeMap<&'a str, &'a RawValue>;

#[derive(Deserialize, Serialize)]
struct Definition<'a> {
    #[serde(borrow)]
    metadata: Members<'a>,
    spec: Spec<'a>,
    status: Option<&'a RawValue>,
}

#[derive(Deserialize, Serialize)]
struct Spec<'a> {
    group: &'a RawValue,
    scope: &'a RawValue,
    names: &'a RawValue,
    #[serde(borrow)]
    versions: Vec<Members<'a>>,
}

/// Returns the definition without its schemas, annotations and managed fields.
pub(super) fn without_schemas(json: &RawValue) -> serde_json::Result<Bytes> {
    let mut definition: Definition<'_> = serde_json::from_str(json.get())?;
    definition
        .metadata
        .retain(|name, _| !matches!(*name, "annotations" | "managedFields"));
    for version in &mut definition.spec.versions {
        version.remove("schema");
    }
    serde_json::to_vec(&definition).map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use serde_json::value::to_raw_value;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn names_and_versions_stay_and_all_that_is_large_goes() {
        let outline = json!({
            "metadata": {"name": "widgets.a.io"},
            "spec": {"group": "a.io", "scope": "Cluster", "names": {"plural": "widgets"}, "versions": [{"name": "v1"}]},
            "status": {"acceptedNames": {"plural": "widgets"}},
        });
        let mut whole = outline.clone();
        whole["metadata"]["annotations"] = json!({"last-applied": "{}"});
        whole["metadata"]["managedFields"] = json!([{}]);
        whole["spec"]["versions"][0]["schema"] = json!({"openAPIV3Schema": {}});
        let cut = without_schemas(&to_raw_value(&whole).unwrap()).unwrap();
        assert_eq!(serde_json::from_slice::<Value>(&cut).unwrap(), outline);
    }
}
