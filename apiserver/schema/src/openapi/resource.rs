//! What the server serves, as far as OpenAPI tells of it.

use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;

/// One served resource.
#[derive(Clone, Debug)]
pub struct Served {
    /// Empty for the core group.
    pub group: String,
    pub version: String,
    pub kind: String,
    /// Plural, as in the path.
    pub resource: String,
    pub namespaced: bool,
    /// As in discovery: `create`, `get`, `list`, `watch`, `update`, `patch`, `delete`,
    /// `deletecollection`.
    pub verbs: Vec<String>,
    pub subresources: Vec<Subresource>,
    /// None for what is built in.
    pub custom: Option<Custom>,
}

/// One subresource: `status`, `scale`, `binding`, …
#[derive(Clone, Debug)]
pub struct Subresource {
    pub name: String,
    /// Group, version and kind of its body, which may differ from the resource's.
    pub group: String,
    pub version: String,
    pub kind: String,
    pub verbs: Vec<String>,
}

impl Served {
    /// `api/v1` or `apis/apps/v1`: the key of the v3 index and the start of every path.
    pub fn base_path(&self) -> String {
        base_path(&self.group, &self.version)
    }

    /// The name of a custom kind's definition: `com.example.v1.Widget`.
    pub(super) fn custom_name(&self) -> String {
        self.custom_list_name(&self.kind)
    }

    /// The same for the kind of its list.
    pub(super) fn custom_list_name(&self, kind: &str) -> String {
        let mut parts: Vec<&str> = self.group.split('.').collect();
        parts.reverse();
        format!("{}.{}.{kind}", parts.join("."), self.version)
    }

    /// `apps_v1`: how operations are grouped.
    pub(super) fn tag(&self) -> String {
        let group = self.group.split('.').next().unwrap_or_default();
        format!(
            "{}_{}",
            if group.is_empty() { "core" } else { group },
            self.version
        )
    }

    /// `AppsV1`, `RbacAuthorizationV1`: the middle of an operation's id.
    pub(super) fn id_part(&self) -> String {
        let group = self.group.trim_end_matches(".k8s.io");
        let mut out: String = if group.is_empty() {
            "Core".to_owned()
        } else {
            group.split('.').map(capital).collect()
        };
        out.push_str(&capital(&self.version));
        out
    }
}

pub(super) fn capital(text: &str) -> String {
    let mut characters = text.chars();
    characters
        .next()
        .map(|first| first.to_ascii_uppercase())
        .into_iter()
        .chain(characters)
        .collect()
}

/// A version of a group that another server describes.
#[derive(Clone, Debug)]
pub struct Foreign {
    /// `apis/metrics.k8s.io/v1beta1`
    pub base_path: String,
    /// Its `paths` and `definitions` in JSON; may be empty.
    pub v2: Bytes,
    /// What follows the path of its v3 document, if it has one. That is not served from here.
    pub v3_query: Option<String>,
}

type ReadSchema = dyn Fn() -> Option<Value> + Send + Sync;

/// What a custom kind has beside a built-in one.
#[derive(Clone)]
pub struct Custom {
    pub list_kind: String,
    /// Reads the `openAPIV3Schema`: large ones are held in no other form than that of their
    /// definition.
    pub schema: Arc<ReadSchema>,
    /// Another one where the schema may be another.
    pub digest: u64,
    /// `spec.color`
    pub selectable_fields: Vec<String>,
}

/// Two that are written alike make the same documents.
impl fmt::Debug for Custom {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{} {} {:?}",
            self.list_kind, self.digest, self.selectable_fields
        )
    }
}

/// A resource that brings its whole schema along.
#[derive(Clone, Debug)]
pub struct Resource {
    /// Empty for the core group.
    pub group: String,
    pub version: String,
    pub kind: String,
    /// Plural, as in the path.
    pub resource: String,
    pub namespaced: bool,
    /// As in discovery: `create`, `get`, `list`, `watch`, `update`, `patch`, `delete`,
    /// `deletecollection`.
    pub verbs: Vec<String>,
    pub subresources: Vec<Subresource>,
    /// The `openAPIV3Schema` of a custom kind; none for what is built in.
    pub custom_schema: Option<Value>,
}

impl Resource {
    /// As [`Served::base_path`].
    pub fn base_path(&self) -> String {
        base_path(&self.group, &self.version)
    }
}

fn base_path(group: &str, version: &str) -> String {
    if group.is_empty() {
        format!("api/{version}")
    } else {
        format!("apis/{group}/{version}")
    }
}

impl From<Resource> for Served {
    fn from(
        Resource {
            group,
            version,
            kind,
            resource,
            namespaced,
            verbs,
            subresources,
            custom_schema,
        }: Resource,
    ) -> Served {
        let custom = custom_schema.map(|schema| Custom {
            list_kind: format!("{kind}List"),
            digest: BuildHasherDefault::<DefaultHasher>::new().hash_one(&schema),
            schema: Arc::new(move || Some(schema.clone())),
            selectable_fields: Vec::new(),
        });
        Served {
            group,
            version,
            kind,
            resource,
            namespaced,
            verbs,
            subresources,
            custom,
        }
    }
}
