//! Other views of objects: server-side tables and metadata alone.

use std::sync::LazyLock;

use apiserver_cache::Listing;
use apiserver_registry::tables::{Projection, Table, cells};
use apiserver_registry::{Cell, Column, IncludeObject, Kind, tables};
use keelson_objects::status::StatusError;
use keelson_objects::time;
use serde_json::{Value, json};

use super::accept::View;

/// For its columns, which are the same whatever is scaled.
static SCALE: LazyLock<Kind> = LazyLock::new(|| {
    Kind::new("autoscaling", "v1", "Scale", "scales").columns(vec![
        Column::new(
            "Desired",
            "integer",
            "The replicas that are wanted.",
            Cell::Path(&["spec", "replicas"]),
        ),
        Column::new(
            "Available",
            "integer",
            "The replicas that there are.",
            Cell::Path(&["status", "replicas"]),
        ),
        cells::age_column(),
    ])
});

pub(crate) fn include_object(text: &str) -> Result<IncludeObject, StatusError> {
    match text {
        "" | "Metadata" => Ok(IncludeObject::Metadata),
        "None" => Ok(IncludeObject::None),
        "Object" => Ok(IncludeObject::Object),
        other => Err(StatusError::bad_request(format!(
            "unrecognized includeObject value: {other:?}"
        ))),
    }
}

/// Returns the parts of a kind's objects that a view shows.
pub(super) fn projection(kind: &Kind, view: View, include: IncludeObject) -> Projection {
    match view {
        View::Plain => Projection::Whole,
        View::Metadata => Projection::metadata(),
        View::Table(_) => tables::projection(kind, include),
    }
}

/// Returns a single object in this view. A Status stays as it is.
pub(crate) fn of_object(
    kind: &Kind,
    json: &[u8],
    view: View,
    include: IncludeObject,
    with_columns: bool,
) -> Result<Value, StatusError> {
    // A response may also be a Status, or the object of a subresource.
    let is_of_kind = json.starts_with(kind.opening.as_bytes());
    let projection = if is_of_kind {
        projection(kind, view, include)
    } else {
        Projection::Whole
    };
    let object = projection.parse(json).map_err(StatusError::internal)?;
    if object["kind"] == "Status" && object["apiVersion"] == "v1" {
        return Ok(object);
    }
    Ok(match view {
        View::Plain => object,
        View::Metadata => metadata_of(object),
        View::Table(version) => {
            let meta = tables::Meta {
                resource_version: keelson_objects::meta::resource_version(&object).to_owned(),
                ..tables::Meta::default()
            };
            let is_scale = object["kind"] == "Scale" && object["apiVersion"] == "autoscaling/v1";
            let table = Table::new(
                if is_scale { &SCALE } else { kind },
                include,
                version,
                time::now().as_second(),
            );
            table.with_rows(&meta, with_columns, vec![table.row(object)])
        }
    })
}

/// Returns a list in this view without its items, which are its last member. `table` is there if
/// the view is one.
pub(super) fn empty_list(listing: &Listing, view: View, table: Option<&Table<'_>>) -> Value {
    let revision = listing.revision.to_string();
    if let Some(table) = table {
        let meta = tables::Meta {
            resource_version: revision,
            continue_token: listing.continue_token.clone(),
            remaining_item_count: listing
                .remaining
                .and_then(|remaining| i64::try_from(remaining).ok()),
        };
        return table.with_rows(&meta, true, Vec::new());
    }
    let mut metadata = json!({ "resourceVersion": revision });
    if !listing.continue_token.is_empty() {
        metadata["continue"] = listing.continue_token.as_str().into();
    }
    if let Some(remaining) = listing.remaining {
        metadata["remainingItemCount"] = remaining.into();
    }
    let (kind, api_version) = match view {
        View::Metadata => ("PartialObjectMetadataList", "meta.k8s.io/v1".to_owned()),
        _ => (&*listing.kind.list_kind, listing.kind.api_version()),
    };
    json!({ "kind": kind, "apiVersion": api_version, "metadata": metadata, "items": [] })
}

pub(super) fn metadata_of(mut object: Value) -> Value {
    let mut partial = json!({ "kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1" });
    partial["metadata"] = object["metadata"].take();
    partial
}
