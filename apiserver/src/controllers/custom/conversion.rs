//! ConversionReview: how a definition's webhook is asked for objects in another version, and what
//! of its response is believed.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use apiserver_cluster::reach::Webhook;
use apiserver_cluster::{Cluster, Requests};
use apiserver_registry::{Converter, Form, Kind, Source};
use apiserver_schema::structural::Schema;
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path};
use async_trait::async_trait;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use super::definition::Definition;
use super::kinds;

/// Upstream's.
const TIMEOUT: Duration = Duration::from_secs(30);
const USER_AGENT: &str = "kube-apiserver-admission";
const V1: &str = "apiextensions.k8s.io/v1";
const V1BETA1: &str = "apiextensions.k8s.io/v1beta1";

/// Gives the kinds of a definition its webhook, if it has one.
pub fn connect(
    cluster: &Cluster,
    definition: &Definition,
    source: &Arc<Source>,
    served: &mut [Kind],
) {
    let conversion = &definition.spec.conversion;
    if conversion.strategy != "Webhook" {
        return;
    }
    let preferred = conversion
        .webhook
        .strings("conversionReviewVersions")
        .find(|name| matches!(*name, "v1" | "v1beta1"));
    let versions = definition
        .spec
        .versions
        .iter()
        .map(|version| kinds::kind(definition, version, source));
    let converter: Arc<dyn Converter> = Arc::new(ByWebhook {
        cluster: Arc::downgrade(&cluster.0),
        webhook: Webhook::new(conversion.webhook.sub("clientConfig")),
        review: if preferred == Some("v1beta1") {
            V1BETA1
        } else {
            V1
        },
        forms: versions
            .filter_map(|kind| Some((kind.api_version(), kind.form?)))
            .collect(),
    });
    for form in served.iter_mut().filter_map(|kind| kind.form.as_mut()) {
        form.converter = Some(converter.clone());
    }
}

struct ByWebhook {
    /// The server owns its kinds, and not they it.
    cluster: Weak<dyn Requests>,
    webhook: Webhook,
    /// The `apiVersion` of reviews.
    review: &'static str,
    /// The form of each version, also of those that are not served, keyed by `apiVersion`.
    forms: HashMap<String, Form>,
}

#[async_trait]
impl Converter for ByWebhook {
    async fn convert(
        &self,
        mut objects: Vec<Value>,
        api_version: &str,
    ) -> Result<Vec<Value>, StatusError> {
        for object in &mut objects {
            let schema = self.form(meta::api_version(object))?.schema();
            schema.prune(object);
            schema.fill_in(object);
        }
        self.convert_parts(objects, api_version).await
    }

    fn schema(&self, api_version: &str) -> Option<&Schema> {
        self.forms.get(api_version).map(Form::schema)
    }

    async fn convert_parts(
        &self,
        objects: Vec<Value>,
        api_version: &str,
    ) -> Result<Vec<Value>, StatusError> {
        let Some(first) = objects.first() else {
            return Ok(objects);
        };
        let about = format!(
            "conversion webhook for {}, Kind={}",
            meta::api_version(first),
            meta::kind(first)
        );
        let mut converted = self
            .ask(&objects, api_version)
            .await
            .map_err(|why| failure(format!("{about} failed: {why}")))?;
        if converted.len() != objects.len() {
            return Err(failure(format!(
                "{about} returned {} objects, expected {}",
                converted.len(),
                objects.len()
            )));
        }
        let schema = self.form(api_version)?.schema();
        for (index, (object, original)) in converted.iter_mut().zip(&objects).enumerate() {
            accept(object, original, api_version).map_err(|why| {
                failure(format!(
                    "{about} returned invalid converted object at index {index}: {why}"
                ))
            })?;
            schema.prune(object);
        }
        Ok(converted)
    }
}

impl ByWebhook {
    fn form(&self, api_version: &str) -> Result<&Form, StatusError> {
        let unknown = || {
            failure(format!(
                "request to convert CR from an invalid group/version: {api_version}"
            ))
        };
        self.forms.get(api_version).ok_or_else(unknown)
    }

    async fn ask(&self, objects: &[Value], api_version: &str) -> Result<Vec<Value>, String> {
        let cluster = Cluster(self.cluster.upgrade().ok_or("the server is stopping")?);
        let uid = uuid::Uuid::new_v4().to_string();
        let request = json!({ "uid": uid, "desiredAPIVersion": api_version, "objects": objects });
        let mut review = json!({ "kind": "ConversionReview", "apiVersion": self.review });
        review["request"] = request;
        let reply = self
            .webhook
            .post(&cluster, USER_AGENT, review.to_string().into(), TIMEOUT)
            .await
            .map_err(|error| error.to_string())?;
        let mut reply = Webhook::parse(&reply)
            .map_err(|error| format!("couldn't get version/kind; json parse error: {error}"))?;
        // For v1beta1, upstream never required that the response has the right `apiVersion` and
        // `kind`, or names its request.
        let is_strict = self.review == V1;
        let (version, kind) = (reply.text("apiVersion"), reply.text("kind"));
        if is_strict && (version, kind) != (V1, "ConversionReview") {
            return Err(format!(
                "expected webhook response of {V1}, Kind=ConversionReview, got {version}, Kind={kind}"
            ));
        }
        let mut response = reply
            .remove_field("response")
            .filter(Value::is_object)
            .ok_or("no response provided")?;
        if is_strict && response.text("uid") != uid {
            return Err(format!(
                "expected response.uid={uid:?}, got {:?}",
                response.text("uid")
            ));
        }
        let converted = response
            .items_mut("convertedObjects")
            .iter_mut()
            .map(Value::take)
            .collect();
        match (
            response.sub("result").text("status"),
            response.sub("result").text("message"),
        ) {
            ("Success", _) => Ok(converted),
            (status, "") => Err(format!(
                "response.result.status was '{status}', not 'Success'"
            )),
            (_, message) => Err(message.to_owned()),
        }
    }
}

/// It must be the same object. Of its metadata a webhook has a say in labels and annotations only.
fn accept(object: &mut Value, original: &Value, api_version: &str) -> Result<(), String> {
    for (what, field, expected) in [
        ("groupVersion", "apiVersion", api_version),
        ("kind", "kind", meta::kind(original)),
    ] {
        if object.text(field) != expected {
            return Err(format!(
                "invalid {what} (expected {expected}, received {})",
                object.text(field)
            ));
        }
    }
    let (given, mut metadata) = (object.sub("metadata"), original.sub("metadata").clone());
    for (what, field) in [("name", "name"), ("namespace", "namespace"), ("UID", "uid")] {
        if given.text(field) != metadata.text(field) {
            return Err(format!(
                "must have the same {what}: {} != {}",
                metadata.text(field),
                given.text(field)
            ));
        }
    }
    let mut errors = Errors::new();
    for field in ["labels", "annotations"] {
        let texts = given.sub(field);
        if texts == metadata.sub(field) {
            continue;
        }
        if !texts.is_null()
            && !texts
                .as_object()
                .is_some_and(|texts| texts.values().all(Value::is_string))
        {
            return Err(format!("metadata.{field} must be a map of strings"));
        }
        let check = if field == "labels" {
            apiserver_validation::meta::labels
        } else {
            apiserver_validation::meta::annotations
        };
        check(texts, &Path::root("metadata").child(field), &mut errors);
        metadata.put(field, texts.clone());
    }
    object.put("metadata", metadata);
    errors
        .into_vec()
        .first()
        .map_or(Ok(()), |error| Err(error.to_string()))
}

/// Upstream tells it without a preface.
fn failure(message: String) -> StatusError {
    let mut status = StatusError::internal(&message).into_status();
    status.message = message;
    status.into()
}
