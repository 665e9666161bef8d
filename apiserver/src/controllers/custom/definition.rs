//! What the server reads of a CustomResourceDefinition. Its schemas, which are most of it, are
//! passed over.

use std::hash::{DefaultHasher, Hash, Hasher};

use apiserver_kinds::custom_resource_definition::CLEANUP;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

pub struct Definition {
    pub metadata: Metadata,
    pub spec: Spec,
    pub status: Status,
    /// A hash of everything that decides how the kind is served.
    pub digest: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Metadata {
    pub name: String,
    pub uid: String,
    pub creation_timestamp: String,
    pub deletion_timestamp: Option<String>,
    pub finalizers: Vec<String>,
    pub annotations: Annotations,
}

/// The one annotation that the server reads. kubectl's would be a second copy of the schemas.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Annotations {
    #[serde(rename = "api-approved.kubernetes.io")]
    pub approval: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Spec {
    pub group: String,
    pub scope: String,
    pub names: Names,
    pub versions: Vec<Version>,
    pub conversion: Conversion,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Conversion {
    /// `None` or `Webhook`.
    pub strategy: String,
    pub webhook: serde_json::Value,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, PartialEq, Eq, Hash)]
#[serde(rename_all = "camelCase", default)]
pub struct Names {
    pub plural: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub singular: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub short_names: Vec<String>,
    pub kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub list_kind: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub categories: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Version {
    pub name: String,
    pub served: bool,
    pub storage: bool,
    pub deprecated: bool,
    pub deprecation_warning: Option<String>,
    pub additional_printer_columns: Vec<PrinterColumn>,
    pub selectable_fields: Vec<SelectableField>,
    pub subresources: Subresources,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PrinterColumn {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub format: String,
    pub description: String,
    pub priority: i32,
    pub json_path: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SelectableField {
    pub json_path: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Subresources {
    /// There is nothing in it.
    pub status: Option<serde::de::IgnoredAny>,
    pub scale: Option<Scale>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Scale {
    pub spec_replicas_path: String,
    pub status_replicas_path: String,
    pub label_selector_path: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    pub accepted_names: Names,
    #[serde(deserialize_with = "apiserver_validation::fields::null_as_empty")]
    pub conditions: Vec<Condition>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct Condition {
    #[serde(rename = "type")]
    pub kind: String,
    pub status: String,
    pub reason: String,
    pub message: String,
}

impl Definition {
    pub fn read(json: &[u8]) -> serde_json::Result<Definition> {
        #[derive(Deserialize)]
        struct Whole<'d> {
            metadata: Metadata,
            #[serde(borrow)]
            spec: &'d RawValue,
            #[serde(default)]
            status: Option<Status>,
        }
        let Whole {
            metadata,
            spec,
            status,
        } = serde_json::from_slice(json)?;
        let status = status.unwrap_or_default();
        let mut digest = DefaultHasher::new();
        (&metadata.uid, spec.get(), &status.accepted_names).hash(&mut digest);
        let mut definition = Definition {
            metadata,
            spec: serde_json::from_str(spec.get())?,
            status,
            digest: 0,
        };
        definition.is_served().hash(&mut digest);
        definition.digest = digest.finish();
        Ok(definition)
    }

    /// Stands for one that cannot be read.
    pub fn unreadable(name: &str) -> Definition {
        let metadata = Metadata {
            name: name.to_owned(),
            ..Metadata::default()
        };
        Definition {
            metadata,
            spec: Spec::default(),
            status: Status::default(),
            digest: 0,
        }
    }

    /// It has names to be served by.
    pub fn is_served(&self) -> bool {
        let names = &self.status.accepted_names;
        let has_names = [
            &names.plural,
            &names.singular,
            &names.kind,
            &names.list_kind,
        ]
        .iter()
        .all(|name| !name.is_empty());
        has_names && (self.is("NamesAccepted") || self.is("Established"))
    }

    pub fn condition(&self, kind: &str) -> Option<&Condition> {
        self.status
            .conditions
            .iter()
            .find(|condition| condition.kind == kind)
    }

    pub fn is(&self, condition: &str) -> bool {
        self.condition(condition)
            .is_some_and(|condition| condition.status == "True")
    }

    /// Somebody has deleted it, and its objects have to go first.
    pub fn awaits_cleanup(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
            && self.metadata.finalizers.iter().any(|name| name == CLEANUP)
    }

    pub fn storage_version(&self) -> &str {
        let version = self.spec.versions.iter().find(|version| version.storage);
        version.map_or("", |version| &version.name)
    }
}
