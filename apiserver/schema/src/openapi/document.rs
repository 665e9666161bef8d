//! The documents themselves: made on first demand, compressed as they are written, kept compressed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::io::{Read, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Buf as _, Bytes};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use super::custom::{self, LIST_META, OBJECT_META};
use super::definitions::{Dialect, Writer};
use super::descriptions::Descriptions;
use super::resource::{Foreign, Served};
use super::{gnostic, operations};

/// What clients ask for the v2 document in protobuf by.
pub const V2_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
/// What the response to it is called.
pub const V2_PROTOBUF_RESPONSE: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

const TITLE: &str = "Kubernetes";

/// One document, compressed with gzip.
#[derive(Clone, Debug)]
pub struct Document {
    /// As it can be sent to a client that accepts gzip.
    pub gzip: Bytes,
    /// The value of the header ETag, quotes included.
    pub etag: String,
}

impl Document {
    /// Returns a reader that inflates the document as it goes. With hundreds of custom kinds, a
    /// whole one has 100 MB.
    pub fn inflate(&self) -> impl Read + use<> {
        GzDecoder::new(self.gzip.clone().reader())
    }
}

/// The documents of one list of served resources. Replace it when the list changes (a custom
/// resource comes or goes).
pub struct Documents {
    others: Vec<Foreign>,
    resources: Vec<Served>,
    /// `info.version`, such as `v1.36.2`.
    version: String,
    /// Group versions by base path, with the digest of what their document is made from.
    groups: BTreeMap<String, String>,
    digest: String,
    made: Mutex<HashMap<Key, Arc<Document>>>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum Key {
    V2Json,
    V2Protobuf,
    V3(String),
}

impl fmt::Debug for Documents {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Documents")
            .field("groups", &self.groups)
            .finish_non_exhaustive()
    }
}

impl Documents {
    pub fn new(resources: Vec<super::Resource>, version: &str) -> Documents {
        Documents::merged(
            resources.into_iter().map(Served::from).collect(),
            Vec::new(),
            version,
            None,
        )
    }

    /// With what other servers describe. Documents of `last` that would say the same are taken
    /// over.
    pub fn merged(
        resources: Vec<Served>,
        others: Vec<Foreign>,
        version: &str,
        last: Option<&Documents>,
    ) -> Documents {
        let mut groups: BTreeMap<String, Sha256> = BTreeMap::new();
        let mut all = Sha256::new();
        others.iter().for_each(|other| all.update(&other.v2));
        for resource in &resources {
            let digest = groups.entry(resource.base_path()).or_default();
            for part in [
                format!("{resource:?}"),
                version.to_owned(),
                keelson_formats::version::text().to_owned(),
            ] {
                digest.update(part.as_bytes());
                all.update(part.as_bytes());
            }
        }
        let groups: BTreeMap<_, _> = groups
            .into_iter()
            .map(|(path, digest)| (path, hexadecimal(digest)))
            .collect();
        let digest = hexadecimal(all);
        let is_same = |key: &Key, document: &Arc<Document>| {
            let digest = if let Key::V3(path) = key {
                groups.get(path)
            } else {
                Some(&digest)
            };
            digest.is_some_and(|digest| document.etag == etag(digest))
        };
        let mut made = last.map(|last| last.made().clone()).unwrap_or_default();
        made.retain(|key, document| is_same(key, document));
        Documents {
            resources,
            others,
            version: version.to_owned(),
            groups,
            digest,
            made: Mutex::new(made),
        }
    }

    /// The response to `/openapi/v3`: where each group version's document is, with a hash to cache
    /// it by.
    pub fn v3_index(&self) -> Value {
        let mut paths = Map::new();
        for (path, digest) in &self.groups {
            let address = format!("/openapi/v3/{path}?hash={digest}");
            paths.insert(path.clone(), json!({"serverRelativeURL": address}));
        }
        for Foreign {
            base_path,
            v3_query,
            ..
        } in &self.others
        {
            if let Some(query) = v3_query {
                paths.insert(
                    base_path.clone(),
                    json!({"serverRelativeURL": format!("/openapi/v3/{base_path}{query}")}),
                );
            }
        }
        json!({"paths": paths})
    }

    /// The document of one group version, by its path in the index: `api/v1`, `apis/apps/v1`.
    pub fn v3_group(&self, path: &str) -> Option<Arc<Document>> {
        let digest = self.groups.get(path)?;
        Some(self.make(Key::V3(path.to_owned()), digest, || self.write_v3(path)))
    }

    /// The v2 document of all resources.
    pub fn v2_json(&self) -> Arc<Document> {
        self.make(Key::V2Json, &self.digest, || self.write_v2_json())
    }

    /// The same as [`V2_PROTOBUF`].
    pub fn v2_protobuf(&self) -> Arc<Document> {
        self.make(Key::V2Protobuf, &self.digest, || self.write_v2_protobuf())
    }

    fn make(&self, key: Key, digest: &str, write: impl FnOnce() -> Vec<u8>) -> Arc<Document> {
        // Held while writing: whoever asks at the same time wants the same document.
        let mut made = self.made();
        let document = made.entry(key).or_insert_with(|| {
            Arc::new(Document {
                gzip: write().into(),
                etag: etag(digest),
            })
        });
        Arc::clone(document)
    }

    fn made(&self) -> MutexGuard<'_, HashMap<Key, Arc<Document>>> {
        self.made.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_v3(&self, path: &str) -> Vec<u8> {
        let descriptions = Descriptions::inflate();
        let resources = || {
            self.resources
                .iter()
                .filter(|resource| resource.base_path() == path)
        };
        let mut out = self.start_json("openapi", "3.0.0");
        out.open("paths");
        let wanted = each_path(Dialect::V3, resources(), |name, item| {
            out.member(name, item)
        });
        out.close();
        out.open("components");
        out.open("schemas");
        each_definition(
            Dialect::V3,
            resources(),
            wanted,
            &descriptions,
            |name, value| out.member(name, value),
        );
        out.close();
        out.close();
        out.finish()
    }

    fn write_v2_json(&self) -> Vec<u8> {
        let mut out = self.start_json("swagger", "2.0");
        out.open("paths");
        let wanted = self.each_v2_path(|name, item| out.member(name, item));
        out.close();
        out.open("definitions");
        self.each_v2_definition(wanted, |name, value| out.member(name, value));
        out.close();
        out.finish()
    }

    /// Begins a document with the version of its format and its `info`.
    fn start_json(&self, format: &str, format_version: &str) -> JsonWriter {
        let mut out = JsonWriter::start();
        out.member(format, &format_version.into());
        out.member("info", &json!({"title": TITLE, "version": self.version}));
        out
    }

    fn write_v2_protobuf(&self) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        let mut write = |piece: Vec<u8>| encoder.write_all(&piece).expect("a Vec takes all bytes");
        write(gnostic::head(TITLE, &self.version));
        let wanted = self.each_v2_path(|name, item| write(gnostic::path(name, item)));
        self.each_v2_definition(wanted, |name, value| {
            write(gnostic::definition(name, value))
        });
        encoder.finish().expect("a Vec takes all bytes")
    }

    /// Returns the names of the definitions that this server's own paths mention.
    fn each_v2_path(&self, mut emit: impl FnMut(&str, &Value)) -> BTreeSet<String> {
        let wanted = each_path(Dialect::V2, self.resources.iter(), &mut emit);
        self.each_foreign("paths", emit);
        wanted
    }

    fn each_v2_definition(&self, wanted: BTreeSet<String>, mut emit: impl FnMut(&str, &Value)) {
        // Other servers repeat the definitions that all have in common.
        let mut written = BTreeSet::new();
        let mut once = |name: &str, value: &Value| {
            if written.insert(name.to_owned()) {
                emit(name, value);
            }
        };
        each_definition(
            Dialect::V2,
            self.resources.iter(),
            wanted,
            &Descriptions::inflate(),
            &mut once,
        );
        self.each_foreign("definitions", once);
    }

    /// Visits the members of one section of the other servers' v2 documents.
    fn each_foreign(&self, section: &str, mut emit: impl FnMut(&str, &Value)) {
        for other in &self.others {
            let other: Value = serde_json::from_slice(&other.v2).unwrap_or_default();
            other[section]
                .as_object()
                .into_iter()
                .flatten()
                .for_each(|(name, value)| emit(name, value));
        }
    }
}

/// Writes the paths of the resources, and returns the names of the definitions that they mention.
fn each_path<'r>(
    dialect: Dialect,
    resources: impl Iterator<Item = &'r Served>,
    mut emit: impl FnMut(&str, &Value),
) -> BTreeSet<String> {
    let mut wanted = BTreeSet::new();
    for resource in resources {
        let found = operations::paths(resource, dialect);
        wanted.extend(found.definitions);
        for (name, item) in &found.items {
            emit(name, item);
        }
    }
    wanted
}

/// Writes the wanted definitions and all that they mention, each once.
fn each_definition<'r>(
    dialect: Dialect,
    resources: impl Iterator<Item = &'r Served>,
    wanted: BTreeSet<String>,
    descriptions: &Descriptions,
    mut emit: impl FnMut(&str, &Value),
) {
    let mut writer = Writer::new(dialect, descriptions);
    let mut done: BTreeSet<String> = BTreeSet::new();
    for resource in resources {
        let Some(custom) = &resource.custom else {
            continue;
        };
        for (name, value) in custom::definitions(resource, custom, dialect, descriptions) {
            emit(&name, &value);
            done.insert(name);
        }
    }
    let mut pending: Vec<String> = wanted
        .into_iter()
        .chain([OBJECT_META.to_owned(), LIST_META.to_owned()])
        .collect();
    while let Some(name) = pending.pop() {
        if done.contains(&name) {
            continue;
        }
        if let Some(value) = writer.definition(&name) {
            emit(&name, &value);
        }
        done.insert(name);
        let mentioned = std::mem::take(&mut writer.mentioned);
        pending.extend(
            mentioned
                .into_iter()
                .filter(|name| !done.contains(*name))
                .map(str::to_owned),
        );
    }
}

fn etag(digest: &str) -> String {
    format!("\"{digest}\"")
}

fn hexadecimal(digest: Sha256) -> String {
    digest
        .finalize()
        .iter()
        .map(|byte| format!("{byte:02X}"))
        .collect()
}

/// Writes a JSON object member by member and compresses it as it comes, so that no document stands
/// in memory whole.
struct JsonWriter {
    encoder: GzEncoder<Vec<u8>>,
    /// What precedes the next member: nothing at the beginning of an object, and otherwise a comma.
    separator: &'static str,
}

impl JsonWriter {
    fn start() -> JsonWriter {
        let mut out = JsonWriter {
            encoder: GzEncoder::new(Vec::new(), Compression::default()),
            separator: "",
        };
        out.write("{", "");
        out
    }

    fn member(&mut self, name: &str, value: &Value) {
        self.write(
            &format!("{}{}:{value}", self.separator, Value::from(name)),
            ",",
        );
    }

    /// Begins a member whose value is an object.
    fn open(&mut self, name: &str) {
        self.write(&format!("{}{}:{{", self.separator, Value::from(name)), "");
    }

    fn close(&mut self) {
        self.write("}", ",");
    }

    fn write(&mut self, text: &str, next_separator: &'static str) {
        self.encoder
            .write_all(text.as_bytes())
            .expect("a Vec takes all bytes");
        self.separator = next_separator;
    }

    fn finish(mut self) -> Vec<u8> {
        self.close();
        self.encoder.finish().expect("a Vec takes all bytes")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::openapi::Subresource;

    fn resources() -> Vec<Served> {
        let all = [
            "create",
            "delete",
            "deletecollection",
            "get",
            "list",
            "patch",
            "update",
            "watch",
        ];
        let subresource = |name: &str, group: &str, version: &str, kind: &str| Subresource {
            name: name.to_owned(),
            group: group.to_owned(),
            version: version.to_owned(),
            kind: kind.to_owned(),
            verbs: vec!["get".to_owned(), "update".to_owned(), "patch".to_owned()],
        };
        let resource = |group: &str, kind: &str, resource: &str, namespaced| Served {
            group: group.to_owned(),
            version: "v1".to_owned(),
            kind: kind.to_owned(),
            resource: resource.to_owned(),
            namespaced,
            verbs: all.iter().map(|verb| (*verb).to_owned()).collect(),
            subresources: Vec::new(),
            custom: None,
        };
        let mut deployments = resource("apps", "Deployment", "deployments", true);
        deployments.subresources = vec![
            subresource("status", "apps", "v1", "Deployment"),
            subresource("scale", "autoscaling", "v1", "Scale"),
        ];
        let mut widgets = resource("example.com", "Widget", "widgets", true);
        widgets.custom = Some(crate::openapi::Custom {
            list_kind: "WidgetList".to_owned(),
            schema: Arc::new(|| {
                Some(json!({"type": "object", "properties": {"spec": {"type": "object"}}}))
            }),
            digest: 1,
            selectable_fields: vec!["spec.color".to_owned()],
        });
        vec![
            deployments,
            resource("", "Pod", "pods", true),
            resource("", "Node", "nodes", false),
            resource(
                "apiextensions.k8s.io",
                "CustomResourceDefinition",
                "customresourcedefinitions",
                false,
            ),
            widgets,
        ]
    }

    fn documents() -> Documents {
        Documents::merged(resources(), Vec::new(), "v1.36.2", None)
    }

    fn read(document: &Document) -> Value {
        serde_json::from_reader(std::io::BufReader::new(document.inflate())).unwrap()
    }

    /// Every `$ref` in the document leads somewhere.
    fn check_references(document: &Value, value: &Value) {
        match value {
            Value::Object(map) => {
                if let Some(Value::String(target)) = map.get("$ref") {
                    let pointer = target.trim_start_matches('#');
                    assert!(document.pointer(pointer).is_some(), "{target}");
                }
                map.values()
                    .for_each(|value| check_references(document, value));
            }
            Value::Array(items) => items
                .iter()
                .for_each(|value| check_references(document, value)),
            _ => {}
        }
    }

    #[test]
    fn a_group_document_is_complete_and_says_what_kubectl_asks() {
        let documents = documents();
        let apps = read(&documents.v3_group("apis/apps/v1").unwrap());
        check_references(&apps, &apps);
        let item = &apps["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"];
        let names: Vec<_> = item["patch"]["parameters"]
            .as_array()
            .unwrap()
            .iter()
            .map(|p| &p["name"])
            .collect();
        assert_eq!(
            names,
            ["dryRun", "fieldManager", "fieldValidation", "force"]
        );
        assert_eq!(
            item["patch"]["operationId"],
            "patchAppsV1NamespacedDeployment"
        );
        assert_eq!(item["patch"]["x-kubernetes-action"], "patch");
        assert_eq!(
            item["patch"]["x-kubernetes-group-version-kind"],
            json!({"group": "apps", "kind": "Deployment", "version": "v1"})
        );
        let scale = &apps["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}/scale"];
        assert_eq!(
            scale["get"]["operationId"],
            "readAppsV1NamespacedDeploymentScale"
        );
        assert!(apps["paths"]["/apis/apps/v1/deployments"]["get"].is_object());
        let schemas = &apps["components"]["schemas"];
        assert_eq!(
            schemas["io.k8s.api.apps.v1.Deployment"]["x-kubernetes-group-version-kind"],
            json!([{"group": "apps", "kind": "Deployment", "version": "v1"}])
        );
        let spec = &schemas["io.k8s.api.core.v1.PodSpec"]["properties"]["containers"];
        assert_eq!(spec["x-kubernetes-patch-merge-key"], "name");
        assert_eq!(spec["x-kubernetes-list-type"], "map");
        assert_eq!(spec["items"]["default"], json!({}));
        assert!(
            spec["description"]
                .as_str()
                .is_some_and(|text| !text.is_empty())
        );
    }

    #[test]
    fn every_group_is_in_the_index_and_stable() {
        let documents = documents();
        let index = documents.v3_index();
        let paths = index["paths"].as_object().unwrap();
        assert_eq!(
            paths.keys().collect::<Vec<_>>(),
            [
                "api/v1",
                "apis/apiextensions.k8s.io/v1",
                "apis/apps/v1",
                "apis/example.com/v1"
            ]
        );
        assert_eq!(index, self::documents().v3_index());
        for path in paths.keys() {
            let document = read(&documents.v3_group(path).unwrap());
            check_references(&document, &document);
        }
        assert!(documents.v3_group("apis/none/v1").is_none());
    }

    #[test]
    fn what_did_not_change_is_not_made_again() {
        let before = documents();
        let (apps, widgets) = (
            before.v3_group("apis/apps/v1"),
            before.v3_group("apis/example.com/v1"),
        );
        let mut changed = resources();
        changed.last_mut().unwrap().namespaced = false;
        let after = Documents::merged(changed, Vec::new(), "v1.36.2", Some(&before));
        assert!(Arc::ptr_eq(
            &apps.unwrap(),
            &after.v3_group("apis/apps/v1").unwrap()
        ));
        assert_ne!(
            widgets.unwrap().etag,
            after.v3_group("apis/example.com/v1").unwrap().etag
        );
    }

    #[test]
    fn v2_is_complete_in_both_forms() {
        let documents = documents();
        let document = read(&documents.v2_json());
        check_references(&document, &document);
        assert!(document["definitions"]["com.example.v1.Widget"].is_object());
        let time = &document["definitions"]["io.k8s.apimachinery.pkg.apis.meta.v1.Time"];
        assert_eq!(
            (&time["type"], &time["format"]),
            (&json!("string"), &json!("date-time"))
        );
        let mut protobuf = Vec::new();
        documents
            .v2_protobuf()
            .inflate()
            .read_to_end(&mut protobuf)
            .unwrap();
        assert!(protobuf.starts_with(b"\x0a\x032.0"));
    }
}
