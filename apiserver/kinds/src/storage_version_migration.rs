//! StorageVersionMigration (storagemigration.k8s.io/v1): asks for all objects of a resource to be
//! stored again.

use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, conditions, names};
use keelson_objects::field::FieldError;
use keelson_objects::names::dns1035_label;
use keelson_objects::status::GroupResource;
use serde_json::Value;

pub fn kind() -> Kind {
    let resource = Cell::Read(|migration, _| resource(migration).to_string().into());
    let status = Cell::Read(|migration, _| {
        ["Succeeded", "Failed", "Running"]
            .into_iter()
            .find(|name| holds(migration, name))
            .unwrap_or("Unknown")
            .into()
    });
    Kind::new(
        "storagemigration.k8s.io",
        "v1",
        "StorageVersionMigration",
        "storageversionmigrations",
    )
    .cluster_scoped()
    .columns(vec![
        Column::new(
            "Resource",
            "string",
            "The resource whose objects are stored again.",
            resource,
        ),
        Column::new(
            "Status",
            "string",
            "How far the migration has come.",
            status,
        ),
    ])
    .subresource(Subresource::status())
    .strategy(MigrationStrategy)
}

fn resource(migration: &Value) -> GroupResource<'_> {
    let resource = migration.at(&["spec", "resource"]);
    GroupResource::new(resource.text("group"), resource.text("resource"))
}

fn holds(migration: &Value, condition: &str) -> bool {
    conditions::condition_if(migration, condition, "True").is_some()
}

struct MigrationStrategy;

impl Strategy for MigrationStrategy {
    fn validate(&self, _context: &Context<'_>, migration: &Value) -> Vec<FieldError> {
        let (path, group, mut errors) = (
            Path::root("spec.resource"),
            resource(migration).group,
            Errors::new(),
        );
        names::required(
            migration.at(&["spec", "resource"]),
            "resource",
            dns1035_label,
            &path,
            &mut errors,
        );
        if !group.is_empty() {
            errors.messages(&path.child("group"), group, names::dns1123_subdomain(group));
        }
        errors.into_vec()
    }

    fn validate_update(
        &self,
        _context: &Context<'_>,
        migration: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        Errors::of(|errors| {
            errors.immutable(&Path::root("spec"), migration.sub("spec"), old.sub("spec"))
        })
    }

    fn validate_status_update(
        &self,
        _context: &Context<'_>,
        migration: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let (path, mut errors) = (Path::root("status.resourceVersion"), Errors::new());
        match [migration, old].map(|migration| migration.sub("status").text("resourceVersion")) {
            [new, old] if new == old => {}
            [new, ""] if new.bytes().all(|byte| byte.is_ascii_digit()) && !new.starts_with('0') => {
            }
            [new, ""] => errors.invalid(
                &path,
                new,
                format!("resource version is not well formed: {new}"),
            ),
            [new, _] => errors.invalid(&path, new, "field is immutable"),
        }
        let path = Path::root("status.conditions");
        conditions::validate(
            migration.sub("status").items("conditions"),
            &path,
            &mut errors,
        );
        if holds(migration, "Succeeded") && holds(migration, "Failed") {
            errors.invalid_whole(
                &path,
                "Both success and failed conditions cannot be true at the same time",
            );
        }
        for (condition, name) in [("Succeeded", "Success"), ("Failed", "Failed")] {
            if holds(old, condition) && !holds(migration, condition) {
                errors.invalid_whole(
                    &path,
                    format!("{name} condition cannot be set to false once it is true"),
                );
            }
        }
        errors.into_vec()
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }
}
