//! APIService (apiregistration.k8s.io/v1): which server serves a version of a group, this one or
//! another.

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path, webhooks};
use keelson_objects::field::FieldError;
use keelson_objects::names;
use serde_json::{Value, json};

pub const GROUP: &str = "apiregistration.k8s.io";
const STATUSES: &[&str] = &["True", "False", "Unknown"];

pub fn kind() -> Kind {
    let column =
        |name, description, read| Column::new(name, "string", description, Cell::Read(read));
    Kind::new(GROUP, "v1", "APIService", "apiservices")
        .cluster_scoped()
        .categories(&["api-extensions"])
        .storage_prefix("/registry/apiregistration.k8s.io/apiservices/")
        .columns(vec![
            cells::name_column(),
            column(
                "Service",
                "The Service behind which the server is.",
                |object, _| {
                    let service = object.at(&["spec", "service"]);
                    match service.is_null() {
                        true => "Local".into(),
                        false => {
                            format!("{}/{}", service.text("namespace"), service.text("name")).into()
                        }
                    }
                },
            ),
            column(
                "Available",
                "Whether the extension API server is available.",
                |object, _| availability(object).into(),
            ),
            cells::age_column(),
        ])
        .subresource(Subresource::status())
        .strategy(ServiceStrategy)
}

fn availability(object: &Value) -> String {
    let conditions = object.sub("status").items("conditions");
    let Some(available) = conditions
        .iter()
        .find(|condition| condition.text("type") == "Available")
    else {
        return "Unknown".to_owned();
    };
    match (available.text("status"), available.text("reason")) {
        (status @ "True", _) | (status, "") => status.to_owned(),
        (status, reason) => format!("{status} ({reason})"),
    }
}

/// The condition of a version that this server has itself.
pub fn locally_available(now: &str) -> Value {
    json!({
        "type": "Available",
        "status": "True",
        "lastTransitionTime": now,
        "reason": "Local",
        "message": "Local APIServices are always available",
    })
}

struct ServiceStrategy;

impl Strategy for ServiceStrategy {
    fn prepare_for_create(&self, context: &Context<'_>, object: &mut Value) {
        let is_local = object.at(&["spec", "service"]).is_null();
        let status = if is_local {
            json!({ "conditions": [locally_available(context.now)] })
        } else {
            json!({})
        };
        object.put("status", status);
    }

    /// The name says what it is about, which is validated with the rest.
    fn validate_name(&self, name: &str, _prefix: bool) -> Vec<String> {
        names::path_segment(name)
    }

    fn validate(&self, _context: &Context<'_>, object: &Value) -> Vec<FieldError> {
        Errors::of(|errors| validate(object, errors))
    }

    fn validate_status_update(
        &self,
        _context: &Context<'_>,
        object: &Value,
        _old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let status = Path::root("status");
        let path = status.child("conditions");
        for (index, condition) in object.sub("status").items("conditions").iter().enumerate() {
            if !STATUSES.contains(&condition.text("status")) {
                let path = path.index(index);
                errors.not_supported_in_order(
                    &path.child("status"),
                    condition.text("status"),
                    STATUSES,
                );
            }
        }
        errors.into_vec()
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

fn validate(object: &Value, errors: &mut Errors) {
    let (spec, path) = (object.sub("spec"), Path::root("spec"));
    let (name, group, version) = (
        object.sub("metadata").text("name"),
        spec.text("group"),
        spec.text("version"),
    );
    let wanted = format!("{version}.{group}");
    if name != wanted && names::path_segment(name).is_empty() {
        let detail = format!("must be `spec.version+\".\"+spec.group`: {wanted:?}");
        errors.invalid(&Path::root("metadata").child("name"), name, detail);
    }
    if !group.is_empty() {
        errors.messages(&path.child("group"), group, names::dns1123_subdomain(group));
    } else if version != "v1" {
        errors.required(
            &path.child("group"),
            "only v1 may have an empty group and it better be legacy kube",
        );
    }
    errors.messages(
        &path.child("version"),
        version,
        names::dns1035_label(version),
    );
    for (field, most) in [("groupPriorityMinimum", 20_000), ("versionPriority", 1_000)] {
        let value = spec.int(field).unwrap_or(0);
        if !(1..=most).contains(&value) {
            errors.invalid(
                &path.child(field),
                value,
                format!("must be positive and less than {most}"),
            );
        }
    }
    let (bundle, insecure) = (
        spec.text("caBundle"),
        spec.flag("insecureSkipTLSVerify") == Some(true),
    );
    let (bundle_path, insecure_path) =
        (path.child("caBundle"), path.child("insecureSkipTLSVerify"));
    if !spec.present("service") {
        if !bundle.is_empty() {
            errors.invalid(
                &bundle_path,
                bundle,
                "local APIServices may not have a caBundle",
            );
        }
        if insecure {
            errors.invalid(
                &insecure_path,
                true,
                "local APIServices may not have insecureSkipTLSVerify",
            );
        }
        return;
    }
    webhooks::reference(spec.sub("service"), &path.child("service"), errors);
    if insecure && !bundle.is_empty() {
        errors.invalid(
            &insecure_path,
            true,
            "may not be true if caBundle is present",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_say_what_they_are_about() {
        let told = |name: &str, change: Value| {
            let mut spec = json!({"group": "metrics.k8s.io", "version": "v1beta1", "groupPriorityMinimum": 100,
                "versionPriority": 100, "service": {"namespace": "kube-system", "name": "m", "port": 443}});
            for (field, value) in change.as_object().into_iter().flatten() {
                spec.put(field, value.clone());
            }
            let mut errors = Errors::new();
            validate(
                &json!({"metadata": {"name": name}, "spec": spec}),
                &mut errors,
            );
            errors
                .into_vec()
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join("; ")
        };
        let name = "v1beta1.metrics.k8s.io";
        let table = [
            (name, json!({}), ""),
            (name, json!({"service": null}), ""),
            (
                "other",
                json!({}),
                r#"metadata.name: Invalid value: "other": must be `spec.version+"."+spec.group`: "v1beta1.metrics.k8s.io""#,
            ),
            (
                name,
                json!({"versionPriority": 0}),
                "spec.versionPriority: Invalid value: 0: must be positive and less than 1000",
            ),
            (
                name,
                json!({"insecureSkipTLSVerify": true, "caBundle": "YQ=="}),
                "spec.insecureSkipTLSVerify: Invalid value: true: may not be true if caBundle is present",
            ),
            (
                name,
                json!({"service": {"name": "m", "port": 443}}),
                "spec.service.namespace: Required value",
            ),
        ];
        for (name, change, expected) in table {
            assert_eq!(told(name, change.clone()), expected, "{change}");
        }
    }
}
