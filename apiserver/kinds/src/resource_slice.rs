//! ResourceSlice (resource.k8s.io/v1): the devices that a driver offers, and the nodes that reach
//! them.

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, at};
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path, devices, lists, meta, names};
use keelson_objects::field::FieldError;
use serde_json::Value;

use super::pod::placement;

const MAX_DEVICES: usize = 128;
const MAX_TAINTS: usize = 16;
const MAX_BINDING_CONDITIONS: usize = 4;

pub fn kind() -> Kind {
    Kind::new("resource.k8s.io", "v1", "ResourceSlice", "resourceslices")
        .cluster_scoped()
        .with_generation()
        .columns(vec![
            Column::new(
                "Node",
                "string",
                "Whose devices they are.",
                Cell::Read(|slice, _| slice.sub("spec").text("nodeName").into()),
            ),
            Column::new(
                "Driver",
                "string",
                "Who offers them.",
                Cell::Path(&["spec", "driver"]),
            ),
            Column::new(
                "Pool",
                "string",
                "The pool that they are in.",
                Cell::Path(&["spec", "pool", "name"]),
            ),
            cells::age_column(),
        ])
        .selectable_field("spec.nodeName", |slice| {
            slice.sub("spec").text("nodeName").to_owned()
        })
        .selectable_field("spec.driver", |slice| {
            slice.sub("spec").text("driver").to_owned()
        })
        .selectable_field("spec.pool.name", |slice| {
            slice.at(&["spec", "pool"]).text("name").to_owned()
        })
        .strategy(SliceStrategy)
}

/// Gives each taint without `timeAdded` the time that the same taint has in `old`, or else `now`.
///
/// The list of devices is atomic, so each apply sends its taints without the time.
/// `tolerationSeconds` must not start anew then.
fn date_taints(slice: &mut Value, old: &Value, now: &str) {
    let old_devices = old.sub("spec").items("devices");
    for device in slice.object("spec").items_mut("devices") {
        if device.items("taints").is_empty() {
            continue;
        }
        let old_device = old_devices
            .iter()
            .find(|old| old.text("name") == device.text("name"));
        let old_taints = old_device
            .map(|old| old.items("taints"))
            .unwrap_or_default();
        for taint in device.items_mut("taints") {
            let is_same = |old: &&Value| {
                ["key", "value", "effect"]
                    .iter()
                    .all(|it| old.text(it) == taint.text(it))
            };
            let since = old_taints
                .iter()
                .find(is_same)
                .and_then(|old| old.sub("timeAdded").as_str());
            taint.put_if_absent("timeAdded", since.unwrap_or(now));
        }
    }
}

struct SliceStrategy;

impl Strategy for SliceStrategy {
    fn prepare_for_create(&self, context: &Context<'_>, slice: &mut Value) {
        date_taints(slice, &Value::Null, context.now);
    }

    fn prepare_for_update(&self, context: &Context<'_>, slice: &mut Value, old: &Value) {
        date_taints(slice, old, context.now);
    }

    fn validate(&self, _context: &Context<'_>, slice: &Value) -> Vec<FieldError> {
        let (spec, path, mut errors) = (slice.sub("spec"), Path::root("spec"), Errors::new());
        names::csi_driver(spec.text("driver"), &path.child("driver"), &mut errors);
        devices::pool_name(
            spec.sub("pool").text("name"),
            &path.child("pool.name"),
            &mut errors,
        );
        for (field, least, why) in [
            ("resourceSliceCount", 1, "must be greater than zero"),
            ("generation", 0, "must be greater than or equal to zero"),
        ] {
            let number = spec.sub("pool").int(field).unwrap_or(0);
            if number < least {
                errors.invalid(&path.child("pool").child(field), number, why);
            }
        }
        nodes(spec, &path, &mut errors);
        lists::each(spec, "devices", MAX_DEVICES, &path, &mut errors, &device);
        lists::keyed(spec, "devices", "name", &path, &mut errors);
        errors.into_vec()
    }

    fn validate_update(
        &self,
        _context: &Context<'_>,
        slice: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        for field in ["spec.pool.name", "spec.driver", "spec.nodeName"] {
            errors.immutable(&Path::root(field), at(slice, field), at(old, field));
        }
        errors.into_vec()
    }
}

fn nodes(spec: &Value, path: &Path, errors: &mut Errors) {
    let ways = [
        "nodeName",
        "nodeSelector",
        "allNodes",
        "perDeviceNodeSelection",
    ];
    let one = || format!("exactly one of `{}` is required", ways.join("`, `"));
    let set: Vec<&str> = ways
        .into_iter()
        .filter(|way| spec.present(way) && spec.flag(way) != Some(false))
        .collect();
    match set[..] {
        [] => errors.required(path, one()),
        [way @ "nodeName"] => errors.messages(
            &path.child(way),
            spec.text(way),
            names::dns1123_subdomain(spec.text(way)),
        ),
        [way @ "nodeSelector"] => placement::node_selector(spec.sub(way), &path.child(way), errors),
        [_] => {}
        _ => errors.invalid(
            path,
            format!("{{`{}`}}", set.join("`, `")),
            format!("{}, but multiple fields are set", one()),
        ),
    }
}

fn device(device: &Value, path: &Path, errors: &mut Errors) {
    const ONE: &str = "exactly one value must be specified";
    devices::label(device, "name", path, errors);
    lists::each(device, "taints", MAX_TAINTS, path, errors, &devices::taint);
    let (awaited, failures) = ("bindingConditions", "bindingFailureConditions");
    for (field, other) in [(awaited, failures), (failures, awaited)] {
        lists::each(
            device,
            field,
            MAX_BINDING_CONDITIONS,
            path,
            errors,
            &|name, path, errors| {
                meta::label_name(name.as_str().unwrap_or_default(), path, errors);
                if field == failures && device.items(other).contains(name) {
                    errors.invalid(
                        path,
                        name.clone(),
                        format!("{field} must not overlap with {other}"),
                    );
                }
            },
        );
        if device.items(field).is_empty() && !device.items(other).is_empty() {
            errors.invalid(
                &path.child(field),
                Value::Null,
                format!("{field} are required to use {other}"),
            );
        }
    }
    let path = path.child("attributes");
    for (name, attribute) in device.map("attributes").into_iter().flatten() {
        match attribute.as_object().map_or(0, |values| values.len()) {
            0 => errors.required(&path.key(name), ONE),
            1 => {}
            _ => errors.invalid(&path.key(name), attribute.clone(), ONE),
        }
    }
}
