//! DeviceTaintRule (resource.k8s.io/v1): a taint that an administrator puts on devices, whatever
//! their driver publishes (KEP-5055).

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path, conditions, devices, names};
use keelson_objects::field::FieldError;
use serde_json::Value;

const MAX_CONDITIONS: usize = 8;

pub fn kind() -> Kind {
    let value = Cell::Read(|rule, _| taint(rule).text("value").into());
    let added = Cell::Read(|rule, now| cells::since(taint(rule).sub("timeAdded"), now).into());
    Kind::new(
        "resource.k8s.io",
        "v1",
        "DeviceTaintRule",
        "devicetaintrules",
    )
    .cluster_scoped()
    .with_generation()
    .columns(vec![
        Column::new(
            "Key",
            "string",
            "The key of the taint.",
            Cell::Path(&["spec", "taint", "key"]),
        ),
        Column::new("Value", "string", "The value of the taint.", value),
        Column::new(
            "Effect",
            "string",
            "The effect of the taint.",
            Cell::Path(&["spec", "taint", "effect"]),
        ),
        Column::new(
            "TimeAdded",
            "string",
            "How long the taint has had this effect.",
            added,
        ),
        cells::age_column(),
    ])
    .subresource(Subresource::status())
    .strategy(RuleStrategy)
}

fn taint(rule: &Value) -> &Value {
    rule.at(&["spec", "taint"])
}

struct RuleStrategy;

impl Strategy for RuleStrategy {
    fn prepare_for_create(&self, context: &Context<'_>, rule: &mut Value) {
        rule.object("spec")
            .object("taint")
            .put_if_absent("timeAdded", context.now);
        rule.object("status");
    }

    /// `tolerationSeconds` count from `timeAdded`, so that time starts anew with another effect.
    fn prepare_for_update(&self, context: &Context<'_>, rule: &mut Value, old: &Value) {
        let is_same = |field| taint(rule).sub(field) == taint(old).sub(field);
        if !taint(rule).present("timeAdded") || (is_same("timeAdded") && !is_same("effect")) {
            rule.object("spec")
                .object("taint")
                .put("timeAdded", context.now);
        }
    }

    fn prepare_for_status_update(&self, _context: &Context<'_>, rule: &mut Value, old: &Value) {
        for field in ["labels", "annotations", "finalizers", "ownerReferences"] {
            rule.object("metadata")
                .put(field, old.at(&["metadata", field]).clone());
        }
    }

    fn validate(&self, _context: &Context<'_>, rule: &Value) -> Vec<FieldError> {
        let (selector, path) = (
            rule.at(&["spec", "deviceSelector"]),
            Path::root("spec.deviceSelector"),
        );
        let mut errors = Errors::new();
        if let Some(driver) = selector.sub("driver").as_str() {
            names::csi_driver(driver, &path.child("driver"), &mut errors);
        }
        if let Some(pool) = selector.sub("pool").as_str() {
            devices::pool_name(pool, &path.child("pool"), &mut errors);
        }
        if selector.present("device") {
            devices::label(selector, "device", &path, &mut errors);
        }
        devices::taint(taint(rule), &Path::root("spec").child("taint"), &mut errors);
        errors.into_vec()
    }

    fn validate_status_update(
        &self,
        _context: &Context<'_>,
        rule: &Value,
        _old: &Value,
    ) -> Vec<FieldError> {
        let (all, path) = (
            rule.sub("status").items("conditions"),
            Path::root("status.conditions"),
        );
        Errors::of(|errors| match all.len() {
            ..=MAX_CONDITIONS => conditions::validate(all, &path, errors),
            count => errors.too_many(&path, count, MAX_CONDITIONS),
        })
    }
}
