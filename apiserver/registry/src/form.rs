//! What the objects of a custom kind look like.
//!
//! It stands in the kind's definition, of which the bytes are shared with the watch cache, and is
//! read when somebody needs it: most kinds of a cluster have no objects.

use std::sync::{Arc, LazyLock, OnceLock};

use apiserver_schema::structural::{METADATA, Schema};
use apiserver_schema::{DecodeError, FieldValidation, SchemaRef};
use async_trait::async_trait;
use bytes::Bytes;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use super::kind::opening;
use super::{Kind, Text};

/// Returns the JSON of a CustomResourceDefinition, which the watch cache may hold in its scratch
/// file.
type ReadJson = Box<dyn Fn() -> Bytes + Send>;

/// A CustomResourceDefinition, for the kinds that it makes.
pub struct Source {
    json: Mutex<ReadJson>,
    /// Says whether another one defines the same.
    pub digest: u64,
}

impl Source {
    pub fn new(json: impl Fn() -> Bytes + Send + 'static, digest: u64) -> Source {
        Source {
            json: Mutex::new(Box::new(json)),
            digest,
        }
    }

    /// Only what stands around the definition has changed: the old text need not be kept.
    pub fn renew(&self, json: impl Fn() -> Bytes + Send + 'static) {
        *self.json.lock() = Box::new(json);
    }

    /// A version's schema, and whether the definition is of the time when unknown fields were kept.
    fn read(&self, version: &str) -> (Option<Value>, bool) {
        let json = self.json.lock()();
        let definition = serde_json::from_slice::<Definition<'_>>(&json);
        let Ok(Definition { spec }) =
            definition.inspect_err(|error| tracing::error!(%error, "a definition is malformed"))
        else {
            return (None, true);
        };
        let version = spec
            .versions
            .into_iter()
            .find(|known| version == known.name);
        let schema = version.and_then(|version| version.schema?.schema);
        (
            schema.and_then(|schema| serde_json::from_str(schema.get()).ok()),
            spec.preserve_unknown_fields,
        )
    }
}

/// Makes objects of one version of a custom kind those of another, where more than `apiVersion`
/// differs.
#[async_trait]
pub trait Converter: Send + Sync + 'static {
    /// Each object says which version it is of. The response has as many, in their order.
    async fn convert(
        &self,
        objects: Vec<Value>,
        api_version: &str,
    ) -> Result<Vec<Value>, StatusError>;

    /// The same without defaults filled in: of parts of an object, what they lack matters.
    async fn convert_parts(
        &self,
        parts: Vec<Value>,
        api_version: &str,
    ) -> Result<Vec<Value>, StatusError>;

    /// Also of a version that is not served.
    fn schema(&self, api_version: &str) -> Option<&Schema>;

    async fn convert_one(&self, object: Value, api_version: &str) -> Result<Value, StatusError> {
        Ok(self
            .convert(vec![object], api_version)
            .await?
            .pop()
            .unwrap_or_default())
    }
}

pub struct Form {
    /// None: versions differ in `apiVersion` only.
    pub converter: Option<Arc<dyn Converter>>,
    /// The `apiVersion` with which objects are written to the store.
    pub stored_as: String,
    pub source: Arc<Source>,
    version: Text,
    /// What objects begin with in the store, where that is another version of the kind.
    stored_opening: Option<String>,
    schema: OnceLock<Schema>,
}

#[derive(Deserialize)]
struct Definition<'d> {
    #[serde(borrow)]
    spec: Spec<'d>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec<'d> {
    #[serde(default, borrow)]
    versions: Vec<Version<'d>>,
    #[serde(default)]
    preserve_unknown_fields: bool,
}

#[derive(Deserialize)]
struct Version<'d> {
    #[serde(default)]
    name: String,
    #[serde(default, borrow)]
    schema: Option<Validation<'d>>,
}

#[derive(Deserialize)]
struct Validation<'d> {
    #[serde(default, borrow, rename = "openAPIV3Schema")]
    schema: Option<&'d RawValue>,
}

impl Form {
    /// `kind` is the one whose form this is, `storage_version` the version in which its objects are
    /// stored.
    pub fn new(source: Arc<Source>, kind: &Kind, storage_version: &str) -> Form {
        let is_other = kind.version != storage_version;
        Form {
            source,
            version: kind.version.clone(),
            converter: None,
            stored_as: meta::join_api_version(&kind.group, storage_version),
            stored_opening: is_other.then(|| opening(&kind.group, storage_version, &kind.kind)),
            schema: OnceLock::new(),
        }
    }

    pub fn schema(&self) -> &Schema {
        self.schema.get_or_init(|| {
            let (source, keeps_unknown) = self.source.read(&self.version);
            let mut schema = Schema::read(source.as_ref());
            schema.preserves_unknown |= keeps_unknown;
            schema
        })
    }

    /// Reads the schema as the definition has it, with its prose.
    pub fn reader(&self) -> impl Fn() -> Option<Value> + Send + Sync + 'static {
        let (source, version) = (self.source.clone(), self.version.clone());
        move || source.read(&version).0
    }

    /// Takes out of a client's object what is unknown. The response names it, as warnings do.
    pub fn decode(&self, object: &mut Value) -> Result<Vec<String>, DecodeError> {
        let mut unknown = decode_metadata(object)?;
        let schema = self.schema();
        unknown.extend(
            schema
                .prune(object)
                .into_iter()
                .map(|field| format!("unknown field \"{field}\"")),
        );
        for embedded in schema.embedded(object) {
            if let Some(object) = object.pointer_mut(&embedded.pointer) {
                let inside = decode_metadata(object)?;
                unknown.extend(
                    inside
                        .into_iter()
                        .map(|text| text.replacen('"', &format!("\"{}.", embedded.field), 1)),
                );
            }
        }
        Ok(unknown)
    }

    /// Makes a stored object what this version shows. It may be of another version, or of a time
    /// when the schema was another.
    pub fn revive(&self, object: &mut Value) {
        if decode_metadata(object).is_err() {
            keep_readable_metadata(object);
        }
        if meta::generation(object) == 0 {
            meta::set_generation(object, 1);
        }
        let schema = self.schema();
        schema.prune(object);
        schema.fill_in(object);
    }

    /// Whether objects are stored in this very version.
    pub fn is_stored(&self) -> bool {
        self.stored_opening.is_none()
    }

    /// Whether these bytes are of a time when objects were stored in another version.
    pub fn is_outdated(&self, stored: &[u8]) -> bool {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Head {
            api_version: String,
        }
        serde_json::from_slice::<Head>(stored).is_ok_and(|head| head.api_version != self.stored_as)
    }

    /// An object's JSON as it is stored. `opening` is what it begins with.
    pub fn stored(&self, opening: &str, json: Bytes) -> Bytes {
        match (&self.stored_opening, json.strip_prefix(opening.as_bytes())) {
            (Some(stored), Some(rest)) => [stored.as_bytes(), rest].concat().into(),
            (Some(_), None) => match serde_json::from_slice::<Map<String, Value>>(&json) {
                Ok(mut members) => {
                    members.insert("apiVersion".to_owned(), self.stored_as.as_str().into());
                    Value::Object(members).to_string().into()
                }
                Err(_) => json,
            },
            (None, _) => json,
        }
    }
}

/// Checks and prunes `metadata` as that of built-in kinds.
fn decode_metadata(object: &mut Value) -> Result<Vec<String>, DecodeError> {
    static ANY: LazyLock<SchemaRef<'static>> = LazyLock::new(|| {
        apiserver_schema::builtin()
            .kind("meta.k8s.io", "v1", "PartialObjectMetadata")
            .expect("a kind of apimachinery itself")
    });
    let Some(metadata) = object.get_mut(METADATA[2]) else {
        return Ok(Vec::new());
    };
    let mut whole = json!({ "metadata": metadata.take() });
    let decoded = apiserver_schema::decode(&mut whole, *ANY, FieldValidation::Warn);
    *metadata = whole["metadata"].take();
    decoded.map_err(|error| match error {
        DecodeError::Type(text) => DecodeError::Type(
            text.replace("struct field PartialObjectMetadata.metadata", "value")
                .replace("Meta.metadata.", "Meta."),
        ),
        strict => strict,
    })
}

/// What was stored is shown as far as it can be read.
fn keep_readable_metadata(object: &mut Value) {
    let members = object["metadata"]
        .as_object_mut()
        .map(std::mem::take)
        .unwrap_or_default();
    let is_readable = |(name, value): &(String, Value)| {
        let mut alone = json!({ "metadata": { name.as_str(): value } });
        decode_metadata(&mut alone).is_ok()
    };
    object["metadata"] = Value::Object(
        members
            .into_iter()
            .filter(is_readable)
            .collect::<Map<_, _>>(),
    );
}
