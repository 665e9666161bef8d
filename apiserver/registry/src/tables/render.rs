//! A table as JSON: `meta.k8s.io/v1 Table` with its columns and one row an object.

use apiserver_validation::fields::Fields;
use serde_json::{Map, Value, json};

use super::{Projection, age, cells, conditions, custom, json_path};
use crate::{Cell, Column, IncludeObject, Kind};

/// The metadata of the list that the table stands for.
#[derive(Debug, Default, Clone)]
pub struct Meta {
    pub resource_version: String,
    pub continue_token: String,
    pub remaining_item_count: Option<i64>,
}

/// Renders the table of one kind, row by row.
pub struct Table<'a> {
    kind: &'a Kind,
    columns: Vec<Column>,
    include: IncludeObject,
    version: &'a str,
    now: i64,
}

impl<'a> Table<'a> {
    /// `version` is the Table's own (`v1` or `v1beta1`). Ages are measured from `now`, in seconds
    /// since the epoch.
    pub fn new(kind: &'a Kind, include: IncludeObject, version: &'a str, now: i64) -> Table<'a> {
        Table {
            kind,
            columns: columns(kind),
            include,
            version,
            now,
        }
    }

    /// Returns the table with these rows as its last member. Watchers leave the columns out after
    /// their first event.
    pub fn with_rows(&self, meta: &Meta, with_columns: bool, rows: Vec<Value>) -> Value {
        let definitions = if with_columns {
            self.columns.iter().map(definition).collect()
        } else {
            Value::Null
        };
        let mut metadata = Map::new();
        if !meta.resource_version.is_empty() {
            metadata.insert(
                "resourceVersion".to_owned(),
                meta.resource_version.clone().into(),
            );
        }
        if !meta.continue_token.is_empty() {
            metadata.insert("continue".to_owned(), meta.continue_token.clone().into());
        }
        if let Some(count) = meta.remaining_item_count {
            metadata.insert("remainingItemCount".to_owned(), count.into());
        }
        json!({
            "kind": "Table",
            "apiVersion": format!("meta.k8s.io/{}", self.version),
            "metadata": metadata,
            "columnDefinitions": definitions,
            "rows": rows,
        })
    }

    /// Returns the row of an object that has at least the members of [`projection`].
    pub fn row(&self, mut object: Value) -> Value {
        // Columns are those of the stored kind.
        let stored = self
            .kind
            .translation
            .as_ref()
            .map(|translation| (translation.to_stored)(object.clone()));
        let stored = stored.as_ref().unwrap_or(&object);
        let mut row = Map::new();
        row.insert(
            "cells".to_owned(),
            self.columns
                .iter()
                .map(|column| cell(column, stored, self.now))
                .collect(),
        );
        if let Some(conditions) = conditions::of_row(self.kind, &object) {
            row.insert("conditions".to_owned(), conditions);
        }
        let shown = match self.include {
            IncludeObject::None => Value::Null,
            IncludeObject::Object => object,
            IncludeObject::Metadata => {
                let api_version = format!("meta.k8s.io/{}", self.version);
                let mut partial =
                    json!({ "kind": "PartialObjectMetadata", "apiVersion": api_version });
                partial["metadata"] = object["metadata"].take();
                partial
            }
        };
        row.insert("object".to_owned(), shown);
        Value::Object(row)
    }
}

/// Returns the parts of an object that its row is made of.
pub fn projection(kind: &Kind, include: IncludeObject) -> Projection {
    if matches!(include, IncludeObject::Object) || kind.translation.is_some() {
        return Projection::Whole;
    }
    let mut projection = Projection::metadata();
    for column in &kind.columns {
        match &column.cell {
            Cell::Path(path) => projection.add(path),
            Cell::Age => {}
            Cell::Read(_) => return Projection::Whole,
            Cell::ReadFrom(paths, _) => paths.iter().for_each(|path| projection.add(path)),
            Cell::JsonPath(path) => projection.add(&json_path::leading_names(path)),
        }
    }
    projection
}

fn columns(kind: &Kind) -> Vec<Column> {
    if kind.columns.is_empty() {
        return vec![cells::name_column(), cells::age_column()];
    }
    let mut columns = kind.columns.clone();
    if !columns.iter().any(|column| column.name == "Name") {
        columns.insert(0, cells::name_column());
    }
    columns
}

fn definition(column: &Column) -> Value {
    json!({
        "name": column.name,
        "type": column.kind,
        "format": column.format,
        "description": column.description,
        "priority": column.priority,
    })
}

fn cell(column: &Column, object: &Value, now: i64) -> Value {
    match &column.cell {
        Cell::Path(path) => object.at(path).clone(),
        Cell::Age => age::since(object.sub("metadata").sub("creationTimestamp"), now).into(),
        Cell::Read(read) | Cell::ReadFrom(_, read) => read(object, now),
        Cell::JsonPath(path) => custom::cell(object, path, &column.kind, now),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_without_columns_shows_name_and_age() {
        let kind = Kind::new("", "v1", "ConfigMap", "configmaps");
        let object =
            json!({"metadata": {"name": "a", "creationTimestamp": "1970-01-01T00:00:10Z"}});
        let meta = Meta {
            resource_version: "7".to_owned(),
            ..Meta::default()
        };
        let table = Table::new(&kind, IncludeObject::Metadata, "v1", 70);
        let table = table.with_rows(&meta, true, vec![table.row(object)]);
        assert_eq!(table["metadata"], json!({"resourceVersion": "7"}));
        assert_eq!(table["columnDefinitions"][0]["format"], "name");
        assert_eq!(table["rows"][0]["cells"], json!(["a", "60s"]));
        assert_eq!(table["rows"][0]["object"]["kind"], "PartialObjectMetadata");
        assert_eq!(table["rows"][0]["object"]["metadata"]["name"], "a");
    }
}
