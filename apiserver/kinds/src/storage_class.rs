//! StorageClass (storage.k8s.io/v1).

use std::collections::{BTreeSet, HashSet};

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, meta, names, storage};
use keelson_objects::field::FieldError;
use serde_json::Value;

use super::pod::warnings;

const PARAMETERS: usize = 512;
const PARAMETERS_BYTES: usize = 256 * 1024;

pub fn kind() -> Kind {
    let column =
        |name, description, read| Column::new(name, "string", description, Cell::Read(read));
    let mut name = cells::name_column();
    name.cell = Cell::Read(|class, _| {
        let mark = if storage::is_default_class(class) {
            " (default)"
        } else {
            ""
        };
        format!("{}{mark}", class.sub("metadata").text("name")).into()
    });
    Kind::new("storage.k8s.io", "v1", "StorageClass", "storageclasses")
        .cluster_scoped()
        .short_names(&["sc"])
        .columns(vec![
            name,
            column(
                "Provisioner",
                "Who makes volumes of the class.",
                |class, _| class.text("provisioner").into(),
            ),
            column(
                "ReclaimPolicy",
                "What becomes of volumes whose claim is gone.",
                |class, _| class.text("reclaimPolicy").into(),
            ),
            column(
                "VolumeBindingMode",
                "When volumes are provisioned and bound.",
                |class, _| class.text("volumeBindingMode").into(),
            ),
            Column::new(
                "AllowVolumeExpansion",
                "string",
                "Whether volumes can grow.",
                Cell::Read(|class, _| class.flag("allowVolumeExpansion").unwrap_or(false).into()),
            ),
            cells::age_column(),
        ])
        .strategy(ClassStrategy)
}

struct ClassStrategy;

impl Strategy for ClassStrategy {
    fn warnings(&self, _context: &Context<'_>, class: &Value, _old: Option<&Value>) -> Vec<String> {
        let mut all = Vec::new();
        for (index, topology) in class.items("allowedTopologies").iter().enumerate() {
            for (position, expression) in topology.items("matchLabelExpressions").iter().enumerate()
            {
                let told = |advice| {
                    format!(
                        "allowedTopologies[{index}].matchLabelExpressions[{position}].key: {advice}"
                    )
                };
                all.extend(warnings::node_label(expression.text("key")).map(told));
            }
        }
        all
    }

    fn validate(&self, _context: &Context<'_>, class: &Value) -> Vec<FieldError> {
        Errors::of(|errors| validate(class, errors))
    }

    fn validate_update(
        &self,
        _context: &Context<'_>,
        class: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        for field in ["parameters", "provisioner", "reclaimPolicy"] {
            errors.immutable(&Path::root(field), class.sub(field), old.sub(field));
        }
        let mode = |class: &Value| class.sub("volumeBindingMode").clone();
        errors.immutable(&Path::root("volumeBindingMode"), &mode(class), &mode(old));
        errors.into_vec()
    }
}

fn validate(class: &Value, errors: &mut Errors) {
    validate_provisioner(
        class.text("provisioner"),
        &Path::root("provisioner"),
        errors,
    );
    validate_parameters(class, &Path::root("parameters"), errors);
    if !class.text("reclaimPolicy").is_empty() {
        errors.one_of(
            &Path::root("reclaimPolicy"),
            class.text("reclaimPolicy"),
            &["Delete", "Retain"],
        );
    }
    let modes = &["Immediate", "WaitForFirstConsumer"];
    errors.one_of(
        &Path::root("volumeBindingMode"),
        class.text("volumeBindingMode"),
        modes,
    );
    let topologies = Path::root("allowedTopologies");
    // As upstream, a term without requirements counts as a duplicate.
    let mut seen = HashSet::from([Vec::new()]);
    for (index, term) in class.items("allowedTopologies").iter().enumerate() {
        validate_topology(term, &topologies.index(index), errors);
        let required = |requirement| {
            (
                Value::text(requirement, "key"),
                BTreeSet::from_iter(Value::strings(requirement, "values")),
            )
        };
        let mut requirements: Vec<_> = term
            .items("matchLabelExpressions")
            .iter()
            .map(required)
            .collect();
        requirements.sort();
        if !seen.insert(requirements) {
            errors.duplicate(&topologies.index(index).child("matchLabelExpressions"), "");
        }
    }
}

pub(super) fn validate_provisioner(provisioner: &str, path: &Path, errors: &mut Errors) {
    match provisioner {
        "" => errors.required(path, ""),
        _ => errors.messages(
            path,
            provisioner,
            names::qualified_name(&provisioner.to_lowercase()),
        ),
    }
}

pub(super) fn validate_parameters(class: &Value, path: &Path, errors: &mut Errors) {
    let (mut count, mut size) = (0, 0);
    for (key, value) in class.entries("parameters") {
        (count, size) = (count + 1, size + key.len() + value.len());
        if key.is_empty() {
            errors.invalid(path, key, "field can not be empty.");
        }
    }
    if count > PARAMETERS {
        errors.too_long(path, PARAMETERS);
    }
    if size > PARAMETERS_BYTES {
        errors.too_long(path, PARAMETERS_BYTES);
    }
}

fn validate_topology(term: &Value, path: &Path, errors: &mut Errors) {
    let path = path.child("matchLabelExpressions");
    let mut keys = HashSet::new();
    for (index, requirement) in term.items("matchLabelExpressions").iter().enumerate() {
        let path = path.index(index);
        let (key, values_path) = (requirement.text("key"), path.child("values"));
        if requirement.items("values").is_empty() {
            errors.required(&values_path, "");
        }
        let mut values = HashSet::new();
        for (index, value) in requirement.strings("values").enumerate() {
            if !values.insert(value) {
                errors.duplicate(&values_path.index(index), value);
            }
        }
        meta::label_name(key, &path.child("key"), errors);
        if !keys.insert(key) {
            errors.duplicate(&path.child("key"), key);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn classes_are_validated() {
        let class = json!({"provisioner": "", "reclaimPolicy": "Recycle", "volumeBindingMode": "Immediate"});
        let mut errors = Errors::new();
        validate(&class, &mut errors);
        let found: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
        assert_eq!(
            found,
            [
                "provisioner: Required value",
                "reclaimPolicy: Unsupported value: \"Recycle\": supported values: \"Delete\", \"Retain\"",
            ]
        );
    }
}
