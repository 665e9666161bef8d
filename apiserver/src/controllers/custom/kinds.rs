//! From a definition to the kinds that it makes: one for each version that is served.

use std::sync::Arc;

use apiserver_expressions::rules::Rules;
use apiserver_registry::tables::cells;
use apiserver_registry::{
    Cell, Column, Form, Kind, ScaleFields, SelectableField, Source, Subresource, Text,
};
use keelson_objects::versions;

use super::definition::{Definition, PrinterColumn, Version};
use super::strategy::Instances;

/// Preferred versions first. None while the names are not accepted.
pub fn of(definition: &Definition, source: &Arc<Source>) -> Vec<Kind> {
    if !definition.is_served() {
        return Vec::new();
    }

    let mut served: Vec<&Version> = definition
        .spec
        .versions
        .iter()
        .filter(|version| version.served)
        .collect();
    served.sort_by(|left, right| versions::by_preference(&left.name, &right.name));
    served
        .into_iter()
        .map(|version| kind(definition, version, source))
        .collect()
}

/// The kind in which objects are stored, served or not.
pub fn of_storage(definition: &Definition, source: &Arc<Source>) -> Option<Kind> {
    let version = definition
        .spec
        .versions
        .iter()
        .find(|version| version.storage)?;
    definition
        .is_served()
        .then(|| kind(definition, version, source))
}

/// One version, served or not.
pub fn kind(definition: &Definition, version: &Version, source: &Arc<Source>) -> Kind {
    let (group, names) = (&definition.spec.group, &definition.status.accepted_names);
    let texts = |list: &[String]| list.iter().cloned().map(Text::from).collect();
    let mut kind = Kind::new(
        group.clone(),
        version.name.clone(),
        names.kind.clone(),
        names.plural.clone(),
    );
    if definition.spec.scope == "Cluster" {
        kind = kind.cluster_scoped();
    }
    kind.list_kind = names.list_kind.clone().into();
    kind.singular = names.singular.clone().into();
    kind.short_names = texts(&names.short_names);
    kind.categories = texts(&names.categories);
    kind.storage_prefix = format!("/registry/{group}/{}/", names.plural).into();
    kind.generation = true;
    kind.columns = columns(&version.additional_printer_columns);
    kind.selectable_fields = version
        .selectable_fields
        .iter()
        .map(|field| selectable_field(&field.json_path))
        .collect();
    if version.subresources.status.is_some() {
        kind = kind.subresource(Subresource::status());
    }
    if let Some(scale) = &version.subresources.scale {
        kind = kind.subresource(Subresource::scale(ScaleFields {
            spec_replicas: without_dot(&scale.spec_replicas_path),
            status_replicas: without_dot(&scale.status_replicas_path),
            selector: without_dot(scale.label_selector_path.as_deref().unwrap_or_default()),
        }));
    }
    kind.deprecation = deprecation(definition, version).map(Text::from);
    kind.form = Some(Form::new(
        source.clone(),
        &kind,
        definition.storage_version(),
    ));
    kind.strategy(Instances {
        scale: version.subresources.scale.clone(),
        rules: Rules::default(),
    })
}

fn without_dot(path: &str) -> Text {
    path.strip_prefix('.').unwrap_or(path).to_owned().into()
}

fn selectable_field(path: &str) -> SelectableField {
    SelectableField {
        name: without_dot(path),
        read: |_| String::new(),
    }
}

fn columns(columns: &[PrinterColumn]) -> Vec<Column> {
    if columns.is_empty() {
        return Vec::new();
    }
    let column = |column: &PrinterColumn| Column {
        name: column.name.clone().into(),
        kind: column.kind.clone().into(),
        format: column.format.clone().into(),
        description: match column.description.as_str() {
            "" => format!(
                "Custom resource definition column (in JSONPath format): {}",
                column.json_path
            )
            .into(),
            text => text.to_owned().into(),
        },
        priority: column.priority,
        cell: Cell::JsonPath(column.json_path.clone().into()),
    };
    std::iter::once(cells::name_column())
        .chain(columns.iter().map(column))
        .collect()
}

/// What users of a deprecated version are told: the definition's own words, or where to go.
fn deprecation(definition: &Definition, version: &Version) -> Option<String> {
    if !version.deprecated {
        return None;
    }
    if let Some(text) = &version.deprecation_warning {
        return Some(text.clone());
    }
    let (group, kind) = (&definition.spec.group, &definition.spec.names.kind);
    let is_better = |other: &&Version| {
        other.served
            && !other.deprecated
            && versions::by_preference(&other.name, &version.name).is_lt()
    };
    let better = definition.spec.versions.iter().filter(is_better);
    let best = better.min_by(|left, right| versions::by_preference(&left.name, &right.name));
    let instead = best
        .map(|best| format!("; use {group}/{} {kind}", best.name))
        .unwrap_or_default();
    Some(format!(
        "{group}/{} {kind} is deprecated{instead}",
        version.name
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn kinds(mut definition: Value, accepted: bool) -> Vec<Kind> {
        let names = definition["spec"]["names"].clone();
        if accepted {
            definition["status"] = json!({
                "acceptedNames": names, "conditions": [{"type": "NamesAccepted", "status": "True"}],
            });
        }
        let json = definition.to_string();
        let definition = Definition::read(json.as_bytes()).unwrap();
        of(
            &definition,
            &Arc::new(Source::new(move || json.clone().into(), definition.digest)),
        )
    }

    fn widgets() -> Value {
        json!({
            "metadata": {"name": "widgets.example.com", "uid": "1"},
            "spec": {
                "group": "example.com", "scope": "Namespaced",
                "names": {"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList",
                    "shortNames": ["w"], "categories": ["all"]},
                "versions": [
                    {"name": "v1beta1", "served": true, "storage": false, "deprecated": true},
                    {"name": "v1", "served": true, "storage": true,
                        "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.replicas",
                            "statusReplicasPath": ".status.replicas"}},
                        "selectableFields": [{"jsonPath": ".spec.color"}],
                        "additionalPrinterColumns": [{"name": "Color", "type": "string", "jsonPath": ".spec.color"}]},
                    {"name": "v2alpha1", "served": false, "storage": false},
                ],
            },
        })
    }

    #[test]
    fn each_served_version_is_a_kind() {
        assert!(kinds(widgets(), false).is_empty());
        let kinds = kinds(widgets(), true);
        let [v1, v1beta1] = &kinds[..] else {
            panic!("{kinds:?}")
        };
        assert_eq!(
            (v1.api_version(), v1beta1.api_version()),
            ("example.com/v1".into(), "example.com/v1beta1".into())
        );
        assert_eq!(
            (&*v1.storage_prefix, &*v1.short_names[0]),
            ("/registry/example.com/widgets/", "w")
        );
        assert!(v1.has_status() && v1.find_subresource("scale").is_some() && !v1beta1.has_status());
        assert_eq!(v1.selectable_fields[0].name, "spec.color");
        assert_eq!(
            v1.columns
                .iter()
                .map(|column| &*column.name)
                .collect::<Vec<_>>(),
            ["Name", "Color"]
        );
        assert_eq!(v1.deprecation, None);
        let text = "example.com/v1beta1 Widget is deprecated; use example.com/v1 Widget";
        assert_eq!(v1beta1.deprecation.as_deref(), Some(text));
    }
}
