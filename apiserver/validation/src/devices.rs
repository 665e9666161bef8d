//! Rules that the kinds of resource.k8s.io share: how devices are selected, configured and asked
//! for.

use keelson_cel::device::Selector;
use serde_json::Value;

use super::{Errors, Path, lists, meta, names};
use crate::fields::Fields;

/// The limit for each list of requests, selectors, constraints and configurations.
pub const MAX_LIST_ITEMS: usize = 32;
const MAX_ALTERNATIVES: usize = 8;
const MAX_TOLERATIONS: usize = 16;
const TAINT_EFFECTS: [&str; 3] = ["NoExecute", "NoSchedule", "None"];
/// The size limit of an expression, and of a driver's parameters.
const MAX_TEXT_BYTES: usize = 10 * 1024;

pub fn selector(selector: &Value, path: &Path, errors: &mut Errors) {
    let Some(cel) = selector.get("cel") else {
        return errors.required(&path.child("cel"), "");
    };
    let (text, path) = (cel.text("expression"), path.child("cel.expression"));
    if text.len() > MAX_TEXT_BYTES {
        return errors.too_long(&path, MAX_TEXT_BYTES);
    }
    if let Err(why) = Selector::compile(text) {
        errors.invalid(&path, text, why);
    }
}

pub fn configuration(configuration: &Value, path: &Path, errors: &mut Errors) {
    let path = path.child("opaque");
    let Some(opaque) = configuration.get("opaque") else {
        return errors.required(&path, "");
    };
    names::csi_driver(opaque.text("driver"), &path.child("driver"), errors);
    let path = path.child("parameters");
    match opaque.sub("parameters") {
        Value::Null => errors.required(&path, ""),
        parameters if parameters.to_string().len() > MAX_TEXT_BYTES => {
            errors.too_long(&path, MAX_TEXT_BYTES)
        }
        Value::Object(_) => {}
        _ => errors.invalid(&path, "<value omitted>", "must be a valid JSON object"),
    }
}

pub fn pool_name(name: &str, path: &Path, errors: &mut Errors) {
    match name {
        "" => errors.required(path, ""),
        name => name
            .split('/')
            .for_each(|part| errors.messages(path, part, names::dns1123_subdomain(part))),
    }
}

/// The text in `field` is a DNS label.
pub fn label(item: &Value, field: &str, path: &Path, errors: &mut Errors) {
    errors.messages(
        &path.child(field),
        item.text(field),
        names::dns1123_label(item.text(field)),
    );
}

/// Validates the taint of a device or of a DeviceTaintRule.
pub fn taint(taint: &Value, path: &Path, errors: &mut Errors) {
    meta::label_name(taint.text("key"), &path.child("key"), errors);
    errors.messages(
        &path.child("value"),
        taint.text("value"),
        names::label_value(taint.text("value")),
    );
    match taint.text("effect") {
        "" => errors.required(&path.child("effect"), ""),
        effect => errors.one_of(&path.child("effect"), effect, &TAINT_EFFECTS),
    }
}

fn toleration(toleration: &Value, path: &Path, errors: &mut Errors) {
    let [key, value, effect] = ["key", "value", "effect"].map(|field| toleration.text(field));
    if !key.is_empty() {
        meta::label_name(key, &path.child("key"), errors);
    }
    match toleration.text("operator") {
        "Exists" if value.is_empty() => {}
        "Exists" => errors.invalid(
            &path.child("value"),
            value,
            "must be empty for operator `Exists`",
        ),
        "Equal" | "" => errors.messages(&path.child("value"), value, names::label_value(value)),
        other => errors.not_supported(&path.child("operator"), other, &["Equal", "Exists"]),
    }
    if !effect.is_empty() {
        errors.one_of(&path.child("effect"), effect, &TAINT_EFFECTS);
    }
}

/// The `devices` of a claim's spec.
pub fn claim(claim: &Value, path: &Path, errors: &mut Errors) {
    lists::each(claim, "requests", MAX_LIST_ITEMS, path, errors, &request);
    lists::keyed(claim, "requests", "name", path, errors);
    let is_request =
        |name: &Value, path: &Path, errors: &mut Errors| reference(claim, name, path, errors);
    lists::each(
        claim,
        "constraints",
        MAX_LIST_ITEMS,
        path,
        errors,
        &|constraint, path, errors| {
            lists::each(
                constraint,
                "requests",
                MAX_LIST_ITEMS,
                path,
                errors,
                &is_request,
            );
            let field = if constraint.present("distinctAttribute") {
                "distinctAttribute"
            } else {
                "matchAttribute"
            };
            match constraint.text(field) {
                "" => errors.required(&path.child(field), ""),
                name if !name.contains('/') => {
                    errors.invalid(&path.child(field), name, "must include a domain")
                }
                _ => {}
            }
        },
    );
    lists::each(
        claim,
        "config",
        MAX_LIST_ITEMS,
        path,
        errors,
        &|config, path, errors| {
            lists::each(
                config,
                "requests",
                MAX_LIST_ITEMS,
                path,
                errors,
                &is_request,
            );
            configuration(config, path, errors);
        },
    );
}

/// `name` is that of one of the claim's requests, or of one of its alternatives.
pub fn reference(claim: &Value, name: &Value, path: &Path, errors: &mut Errors) {
    let name = name.as_str().unwrap_or_default();
    let mut steps = ["requests", "firstAvailable"]
        .into_iter()
        .zip(name.splitn(2, '/'));
    let found = steps.try_fold(claim, |owner, (list, name)| {
        owner
            .items(list)
            .iter()
            .take(MAX_LIST_ITEMS)
            .find(|item| item.text("name") == name)
    });
    if found.is_none() {
        let why = "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
        errors.invalid(path, name, why);
    }
}

fn request(request: &Value, path: &Path, errors: &mut Errors) {
    const ONE: &str = "exactly one of `exactly` or `firstAvailable` is required";
    label(request, "name", path, errors);
    match (request.get("exactly"), request.items("firstAvailable")) {
        (None, []) => errors.required(path, ONE),
        (Some(exactly), []) => selection(exactly, &path.child("exactly"), errors),
        (Some(_), _) => errors.invalid(
            path,
            Value::Null,
            format!("{ONE}, but multiple fields are set"),
        ),
        (None, _) => {
            lists::each(
                request,
                "firstAvailable",
                MAX_ALTERNATIVES,
                path,
                errors,
                &|alternative, path, errors| {
                    label(alternative, "name", path, errors);
                    selection(alternative, path, errors);
                },
            );
            lists::keyed(request, "firstAvailable", "name", path, errors);
        }
    }
}

/// Which devices, and how many.
fn selection(selection: &Value, path: &Path, errors: &mut Errors) {
    match selection.text("deviceClassName") {
        "" => errors.required(&path.child("deviceClassName"), ""),
        class => errors.messages(
            &path.child("deviceClassName"),
            class,
            names::dns1123_subdomain(class),
        ),
    }
    lists::each(
        selection,
        "selectors",
        MAX_LIST_ITEMS,
        path,
        errors,
        &selector,
    );
    lists::each(
        selection,
        "tolerations",
        MAX_TOLERATIONS,
        path,
        errors,
        &toleration,
    );
    match (
        selection.text("allocationMode"),
        selection.int("count").unwrap_or(0),
    ) {
        ("All", 0) | ("ExactCount", 1..) => {}
        ("All", count) => errors.invalid(
            &path.child("count"),
            count,
            "must not be specified when allocationMode is 'All'",
        ),
        ("ExactCount", count) => {
            errors.invalid(&path.child("count"), count, "must be greater than zero")
        }
        (other, _) => {
            errors.not_supported(&path.child("allocationMode"), other, &["All", "ExactCount"])
        }
    }
}
