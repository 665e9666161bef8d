//! CustomResourceDefinition (apiextensions.k8s.io/v1). What becomes of one is in `custom/`.

pub mod approval;
mod conversion;
mod defaults;
mod schema;
mod spec;
mod structural;
#[cfg(test)]
mod tests;
mod version;

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_schema::structural as model;
pub use apiserver_validation::conditions::condition;
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path};
use keelson_objects::field::FieldError;
use keelson_objects::meta;
use serde_json::{Value, json};

pub const GROUP: &str = "apiextensions.k8s.io";
pub const RESOURCE: &str = "customresourcedefinitions";
/// It is there until the last object of the kind is gone.
pub const CLEANUP: &str = "customresourcecleanup.apiextensions.k8s.io";

pub fn kind() -> Kind {
    Kind::new(GROUP, "v1", "CustomResourceDefinition", RESOURCE)
        .cluster_scoped()
        .short_names(&["crd", "crds"])
        .categories(&["api-extensions"])
        .storage_prefix("/registry/apiextensions.k8s.io/customresourcedefinitions/")
        .with_generation()
        .columns(columns())
        .subresource(Subresource::status())
        .strategy(DefinitionStrategy)
}

fn columns() -> Vec<Column> {
    const OF_VERSIONS: &[&[&str]] = &[
        &["spec", "versions", "name"],
        &["spec", "versions", "served"],
        &["spec", "versions", "storage"],
    ];
    let versions = Cell::ReadFrom(OF_VERSIONS, |definition, _| {
        let served = definition
            .sub("spec")
            .items("versions")
            .iter()
            .filter(|it| it.flag("served") == Some(true));
        let suffix = |version: &Value| {
            if version.flag("storage") == Some(true) {
                "(storage)"
            } else {
                ""
            }
        };
        let mut names: Vec<String> = served
            .map(|version| version.text("name").to_owned() + suffix(version))
            .collect();
        names.sort();
        names.join(",").into()
    });
    let short_names = Cell::ReadFrom(&[&["spec", "names"]], |definition, _| {
        Vec::from_iter(definition.at(&["spec", "names"]).strings("shortNames"))
            .join(",")
            .into()
    });
    let established = Cell::ReadFrom(&[&["status", "conditions"]], |definition, _| {
        is_true(definition, "Established").into()
    });
    vec![
        cells::name_column(),
        Column::new(
            "Scope",
            "string",
            "Whether the objects have a namespace.",
            Cell::Path(&["spec", "scope"]),
        ),
        Column::new(
            "Versions",
            "string",
            "The versions that are served.",
            versions,
        ),
        Column::new(
            "Created At",
            "date",
            "The time of creation.",
            Cell::Path(&["metadata", "creationTimestamp"]),
        ),
        Column::new(
            "Group",
            "string",
            "The API group.",
            Cell::Path(&["spec", "group"]),
        )
        .wide(),
        Column::new(
            "Kind",
            "string",
            "The kind of the objects.",
            Cell::Path(&["spec", "names", "kind"]),
        )
        .wide(),
        Column::new(
            "ShortNames",
            "string",
            "The abbreviations of the resource.",
            short_names,
        )
        .wide(),
        Column::new(
            "Established",
            "boolean",
            "Whether the kind is served.",
            established,
        )
        .wide(),
    ]
}

struct DefinitionStrategy;

/// The version in which objects are stored.
fn storage_version(definition: &Value) -> Option<&str> {
    let versions = definition.sub("spec").items("versions");
    versions
        .iter()
        .find(|version| version.flag("storage") == Some(true))
        .map(|version| version.text("name"))
}

fn note_storage_version(definition: &mut Value) {
    let Some(version) = storage_version(definition).map(str::to_owned) else {
        return;
    };
    let status = definition.object("status");
    if !status
        .strings("storedVersions")
        .any(|known| known == version)
    {
        let mut versions = status.items("storedVersions").to_vec();
        versions.push(version.into());
        status.put("storedVersions", versions);
    }
}

impl Strategy for DefinitionStrategy {
    fn default(&self, definition: &mut Value) {
        let names = definition.object("spec").object("names");
        let kind = names.text("kind").to_owned();
        if !kind.is_empty() {
            if names.text("singular").is_empty() {
                names.put("singular", kind.to_lowercase());
            }
            if names.text("listKind").is_empty() {
                names.put("listKind", format!("{kind}List"));
            }
        }
    }

    fn prepare_for_create(&self, _context: &Context<'_>, definition: &mut Value) {
        let status = json!({ "acceptedNames": { "kind": "", "plural": "" }, "conditions": [], "storedVersions": [] });
        definition.put("status", status);
        note_storage_version(definition);
    }

    fn prepare_for_update(&self, _context: &Context<'_>, definition: &mut Value, _old: &Value) {
        note_storage_version(definition);
    }

    fn validate(&self, _context: &Context<'_>, definition: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        validate(definition, &mut errors);
        approval::check(definition, None, &mut errors);
        errors.into_vec()
    }

    fn validate_whole_update(
        &self,
        _context: &Context<'_>,
        definition: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        validate(definition, &mut errors);
        spec::check_update(definition, old, &mut errors);
        approval::check(definition, Some(old), &mut errors);
        errors.into_vec()
    }

    fn validate_status_update(
        &self,
        _context: &Context<'_>,
        definition: &Value,
        _old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let path = Path::root("status");
        spec::check_names(
            definition.sub("status").sub("acceptedNames"),
            &path.child("acceptedNames"),
            &mut errors,
        );
        errors.into_vec()
    }

    /// Formats that mean nothing here, if they are new.
    fn warnings(
        &self,
        _context: &Context<'_>,
        definition: &Value,
        old: Option<&Value>,
    ) -> Vec<String> {
        let known = old.map(unknown_formats).unwrap_or_default();
        let found = unknown_formats(definition)
            .into_iter()
            .filter(|format| !known.contains(format));
        found
            .map(|format| format!("unrecognized format {format:?}"))
            .collect()
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn finalizer_of_delete(&self) -> Option<&'static str> {
        Some(CLEANUP)
    }

    fn on_mark_deleting(&self, definition: &mut Value) {
        let message =
            "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon";
        let now = keelson_objects::time::now_seconds();
        set_condition(
            definition,
            "Terminating",
            "True",
            "InstanceDeletionPending",
            message,
            &now,
        );
    }
}

fn validate(definition: &Value, errors: &mut Errors) {
    let spec = definition.sub("spec");
    let name = format!(
        "{}.{}",
        spec.sub("names").text("plural"),
        spec.text("group")
    );
    if meta::name(definition) != name {
        let path = Path::root("metadata");
        errors.invalid(
            &path.child("name"),
            meta::name(definition),
            "must be spec.names.plural+\".\"+spec.group",
        );
    }
    spec::check(spec, errors);
    spec::check_status(definition, errors);
}

fn unknown_formats(definition: &Value) -> Vec<String> {
    fn walk(schema: &Value, found: &mut Vec<String>) {
        let of = model::Schema::read(Some(&json!({ "type": schema.text("type") }))).of;
        let format = schema.text("format");
        if !format.is_empty()
            && !model::is_known_format(of, format)
            && !found.iter().any(|known| known == format)
        {
            found.push(format.to_owned());
        }
        schema::each_below(schema, &mut |schema| walk(schema, found));
    }
    let mut found = Vec::new();
    for version in definition.sub("spec").items("versions") {
        walk(version.at(&["schema", "openAPIV3Schema"]), &mut found);
    }
    found
}

/// Sets a condition of the status; its time is that of its last change between true and false.
pub fn set_condition(
    definition: &mut Value,
    kind: &str,
    status: &str,
    reason: &str,
    message: &str,
    now: &str,
) {
    let conditions = definition.object("status");
    let mut all = conditions.items("conditions").to_vec();
    let since =
        |known: &Value| known.text("status") == status && known.present("lastTransitionTime");
    let known = all
        .iter()
        .position(|condition| condition.text("type") == kind);
    let time = known
        .filter(|index| since(&all[*index]))
        .map_or(now, |index| all[index].text("lastTransitionTime"));
    let condition = json!({
        "type": kind, "status": status, "lastTransitionTime": time, "reason": reason, "message": message,
    });
    match known {
        Some(index) => all[index] = condition,
        None => all.push(condition),
    }
    conditions.put("conditions", all);
}

pub fn is_true(definition: &Value, kind: &str) -> bool {
    condition(definition, kind).is_some_and(|condition| condition.text("status") == "True")
}
