//! ResourceClaim (resource.k8s.io/v1): a request for devices, and those that have been allocated
//! for it.

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::devices::MAX_LIST_ITEMS;
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path, devices, lists, names};
use keelson_objects::field::FieldError;
use serde_json::Value;

use super::pod::placement;

const MAX_CONSUMERS: usize = 256;
const ADMIN_ACCESS: &str = "resource.kubernetes.io/admin-access";

pub fn kind() -> Kind {
    Kind::new("resource.k8s.io", "v1", "ResourceClaim", "resourceclaims")
        .columns(vec![
            Column::new(
                "State",
                "string",
                "How far the claim has come.",
                Cell::Read(state),
            ),
            cells::age_column(),
        ])
        .subresource(Subresource::status())
        .strategy(ClaimStrategy)
}

fn state(claim: &Value, _now: i64) -> Value {
    let words = [
        claim
            .sub("metadata")
            .present("deletionTimestamp")
            .then_some("deleted"),
        claim
            .sub("status")
            .present("allocation")
            .then_some("allocated"),
        claim
            .sub("status")
            .items("reservedFor")
            .first()
            .map(|_| "reserved"),
    ];
    let words: Vec<&str> = words.into_iter().flatten().collect();
    if words.is_empty() {
        "pending".into()
    } else {
        words.join(",").into()
    }
}

/// The spec of a new claim, or of a template's claims.
pub(super) fn validate_spec(context: &Context<'_>, spec: &Value, path: &Path, errors: &mut Errors) {
    let (claim, path) = (spec.sub("devices"), path.child("devices"));
    devices::claim(claim, &path, errors);
    let is_privileged = |request: &Value| request.sub("exactly").flag("adminAccess") == Some(true);
    let Some(index) = claim.items("requests").iter().position(is_privileged) else {
        return;
    };
    let namespace = context
        .cluster
        .get("", "namespaces", "", context.namespace)
        .and_then(|entry| entry.value().ok());
    if namespace
        .is_none_or(|namespace| namespace.at(&["metadata", "labels", ADMIN_ACCESS]) != "true")
    {
        let why = format!(
            "admin access to devices requires the `{ADMIN_ACCESS}: true` label on the containing namespace"
        );
        errors.forbidden(
            &path.child("requests").index(index).child("adminAccess"),
            why,
        );
    }
}

/// What was asked for stays, so it is not validated again.
pub(super) fn same_spec(object: &Value, old: &Value) -> Vec<FieldError> {
    Errors::of(|errors| errors.immutable(&Path::root("spec"), object.sub("spec"), old.sub("spec")))
}

struct ClaimStrategy;

impl Strategy for ClaimStrategy {
    fn prepare_for_create(&self, _context: &Context<'_>, claim: &mut Value) {
        claim.object("status");
    }

    fn prepare_for_status_update(&self, _context: &Context<'_>, claim: &mut Value, old: &Value) {
        for field in ["labels", "annotations", "finalizers", "ownerReferences"] {
            claim
                .object("metadata")
                .put(field, old.at(&["metadata", field]).clone());
        }
        if old.sub("status").present("allocation") && !claim.sub("status").present("allocation") {
            claim.object("status").remove_field("devices");
        }
    }

    fn validate(&self, context: &Context<'_>, claim: &Value) -> Vec<FieldError> {
        Errors::of(|errors| validate_spec(context, claim.sub("spec"), &Path::root("spec"), errors))
    }

    fn validate_whole_update(
        &self,
        _context: &Context<'_>,
        claim: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        same_spec(claim, old)
    }

    fn validate_status_update(
        &self,
        _context: &Context<'_>,
        claim: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let (status, path, mut errors) = (claim.sub("status"), Path::root("status"), Errors::new());
        lists::each(
            status,
            "reservedFor",
            MAX_CONSUMERS,
            &path,
            &mut errors,
            &|consumer, path, errors| {
                for field in ["resource", "name"]
                    .into_iter()
                    .filter(|field| consumer.text(field).is_empty())
                {
                    errors.required(&path.child(field), "");
                }
            },
        );
        lists::keyed(status, "reservedFor", "uid", &path, &mut errors);
        let allocated = status.at(&["allocation", "devices"]).items("results");
        let id = |device: &Value| {
            ["driver", "pool", "device"]
                .map(|field| device.text(field))
                .join("/")
        };
        lists::each(
            status,
            "devices",
            MAX_LIST_ITEMS,
            &path,
            &mut errors,
            &|device, path, errors| {
                if !allocated.iter().any(|result| id(result) == id(device)) {
                    errors.invalid(path, id(device), "must be an allocated device in the claim");
                }
            },
        );
        match (
            status.get("allocation"),
            old.sub("status").get("allocation"),
        ) {
            (Some(new), Some(old)) => errors.immutable(&path.child("allocation"), new, old),
            (Some(new), None) => allocation(claim, new, &path.child("allocation"), &mut errors),
            (None, _) if status.items("reservedFor").is_empty() => {}
            (None, _) => errors.forbidden(
                &path.child("reservedFor"),
                "may not be specified when `allocated` is not set",
            ),
        }
        errors.into_vec()
    }
}

fn allocation(claim: &Value, allocation: &Value, path: &Path, errors: &mut Errors) {
    lists::each(
        allocation.sub("devices"),
        "results",
        MAX_LIST_ITEMS,
        &path.child("devices"),
        errors,
        &|result, path, errors| {
            devices::reference(
                claim.at(&["spec", "devices"]),
                result.sub("request"),
                &path.child("request"),
                errors,
            );
            names::csi_driver(result.text("driver"), &path.child("driver"), errors);
            devices::pool_name(result.text("pool"), &path.child("pool"), errors);
            devices::label(result, "device", path, errors);
        },
    );
    if let Some(selector) = allocation.get("nodeSelector") {
        placement::node_selector(selector, &path.child("nodeSelector"), errors);
    }
}
