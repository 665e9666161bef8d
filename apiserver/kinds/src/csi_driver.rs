//! CSIDriver (storage.k8s.io/v1): what a storage driver wants from the cluster.

use std::collections::HashSet;

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path};
use keelson_objects::field::FieldError;
use serde_json::Value;

const MODES: &[&str] = &["Persistent", "Ephemeral"];
const FS_GROUP: &[&str] = &["File", "None", "ReadWriteOnceWithFSType"];
/// Seconds.
const MIN_TOKEN_SECONDS: i64 = 600;
const MAX_TOKEN_SECONDS: i64 = 1 << 32;
const MIN_PERIOD: i64 = 10;

pub fn kind() -> Kind {
    let column =
        |name, kind, description, read| Column::new(name, kind, description, Cell::Read(read));
    Kind::new("storage.k8s.io", "v1", "CSIDriver", "csidrivers")
        .cluster_scoped()
        .with_generation()
        .columns(vec![
            cells::name_column(),
            column(
                "AttachRequired",
                "boolean",
                "Whether volumes are attached before they are mounted.",
                |driver, _| {
                    driver
                        .sub("spec")
                        .flag("attachRequired")
                        .unwrap_or(true)
                        .into()
                },
            ),
            column(
                "PodInfoOnMount",
                "boolean",
                "Whether it learns which pod a volume is for.",
                |driver, _| {
                    driver
                        .sub("spec")
                        .flag("podInfoOnMount")
                        .unwrap_or(false)
                        .into()
                },
            ),
            column(
                "StorageCapacity",
                "boolean",
                "Whether pods go where it has room.",
                |driver, _| {
                    driver
                        .sub("spec")
                        .flag("storageCapacity")
                        .unwrap_or(false)
                        .into()
                },
            ),
            column(
                "TokenRequests",
                "string",
                "Audiences of the tokens that it gets.",
                |driver, _| match driver.sub("spec").present("tokenRequests") {
                    true => joined(
                        driver
                            .sub("spec")
                            .items("tokenRequests")
                            .iter()
                            .map(|token| token.text("audience")),
                    )
                    .into(),
                    false => "<unset>".into(),
                },
            ),
            column(
                "RequiresRepublish",
                "boolean",
                "Whether volumes are published again and again.",
                |driver, _| {
                    driver
                        .sub("spec")
                        .flag("requiresRepublish")
                        .unwrap_or(false)
                        .into()
                },
            ),
            column(
                "Modes",
                "string",
                "Volumes that it can provide.",
                |driver, _| {
                    let modes = joined(driver.sub("spec").strings("volumeLifecycleModes"));
                    if modes.is_empty() {
                        cells::NONE.into()
                    } else {
                        modes.into()
                    }
                },
            ),
            cells::age_column(),
        ])
        .strategy(DriverStrategy)
}

fn joined<'a>(texts: impl Iterator<Item = &'a str>) -> String {
    texts.collect::<Vec<_>>().join(",")
}

struct DriverStrategy;

impl Strategy for DriverStrategy {
    /// Upstream counts generations from the first change on.
    fn prepare_for_create(&self, _context: &Context<'_>, driver: &mut Value) {
        keelson_objects::meta::metadata_mut(driver).shift_remove("generation");
    }

    fn validate(&self, _context: &Context<'_>, driver: &Value) -> Vec<FieldError> {
        Errors::of(|errors| validate_spec(driver.sub("spec"), &Path::root("spec"), errors))
    }

    fn validate_update(
        &self,
        _context: &Context<'_>,
        driver: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let (now, before, path) = (driver.sub("spec"), old.sub("spec"), Path::root("spec"));
        // Upstream's path has this name.
        errors.immutable(
            &path.child("attachedRequired"),
            now.sub("attachRequired"),
            before.sub("attachRequired"),
        );
        let modes = "volumeLifecycleModes";
        errors.immutable(&path.child(modes), now.sub(modes), before.sub(modes));
        errors.into_vec()
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

fn validate_spec(spec: &Value, path: &Path, errors: &mut Errors) {
    let policy = spec.text("fsGroupPolicy");
    if spec.present("fsGroupPolicy") && !FS_GROUP.contains(&policy) {
        errors.not_supported(&path.child("fsGroupPolicy"), policy, FS_GROUP);
    }
    let mut audiences = HashSet::new();
    for (index, token) in spec.items("tokenRequests").iter().enumerate() {
        let requests = path.child("tokenRequests");
        let path = requests.index(index);
        let audience = token.text("audience");
        if !audiences.insert(audience) {
            errors.duplicate(&path.child("audience"), audience);
            continue;
        }
        let (path, lasts) = (
            path.child("expirationSeconds"),
            token.int("expirationSeconds"),
        );
        match lasts {
            Some(seconds) if seconds < MIN_TOKEN_SECONDS => {
                errors.invalid(
                    &path,
                    seconds,
                    "may not specify a duration less than 10 minutes",
                );
            }
            Some(seconds) if seconds > MAX_TOKEN_SECONDS => {
                errors.invalid(
                    &path,
                    seconds,
                    "may not specify a duration larger than 2^32 seconds",
                );
            }
            _ => {}
        }
    }
    for mode in spec
        .strings("volumeLifecycleModes")
        .filter(|mode| !MODES.contains(mode))
    {
        errors.not_supported_in_order(&path.child("volumeLifecycleModes"), mode, MODES);
    }
    let (field, period) = (
        "nodeAllocatableUpdatePeriodSeconds",
        spec.int("nodeAllocatableUpdatePeriodSeconds"),
    );
    if let Some(period) = period.filter(|period| *period < MIN_PERIOD) {
        errors.invalid(
            &path.child(field),
            period,
            "must be greater than or equal to 10 seconds",
        );
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn drivers_are_validated() {
        let spec = json!({
            "fsGroupPolicy": "Some", "volumeLifecycleModes": ["Fleeting"],
            "tokenRequests": [{"audience": "a", "expirationSeconds": 5}, {"audience": "a"}],
        });
        let mut errors = Errors::new();
        validate_spec(&spec, &Path::root("spec"), &mut errors);
        let found: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
        assert_eq!(
            found,
            [
                "spec.fsGroupPolicy: Unsupported value: \"Some\": supported values: \"File\", \"None\", \"ReadWriteOnceWithFSType\"",
                "spec.tokenRequests[0].expirationSeconds: Invalid value: 5: may not specify a duration less than 10 minutes",
                "spec.tokenRequests[1].audience: Duplicate value: \"a\"",
                "spec.volumeLifecycleModes: Unsupported value: \"Fleeting\": supported values: \"Persistent\", \"Ephemeral\"",
            ]
        );
    }
}
