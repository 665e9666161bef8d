//! Signs approved CertificateSigningRequests of the cluster's own signers, and deletes those of any
//! signer that are over.

use apiserver_cluster::Cluster;
use apiserver_cluster::certificates::{Authority, SigningRequest, expiry, signers};
use apiserver_cluster::request::Request;
use apiserver_registry::tables::age::epoch_seconds;
use apiserver_validation::conditions::condition;
use apiserver_validation::fields::{Fields, FieldsMut};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keelson_objects::status::StatusError;
use keelson_objects::time;
use serde_json::{Value, json};

use super::write;
use crate::options::Options;

const HOUR: i64 = 3600;
/// A certificate holds from a little before it was made, since clocks differ.
const BACKDATED: i64 = 300;

pub(super) async fn tend(
    cluster: &Cluster,
    options: &Options,
    mut about: Request,
    mut object: Value,
) -> Result<(), StatusError> {
    let now = time::now().as_second();
    if is_over(&object, now) {
        return write::delete(cluster, about, &object).await;
    }
    let files = options
        .cluster_signing_cert_file
        .as_ref()
        .zip(options.cluster_signing_key_file.as_ref());
    let Some((certificates, key)) = files.filter(|_| is_due(&object)) else {
        return Ok(());
    };
    let spec = object.sub("spec");
    let usages: Vec<&str> = spec.strings("usages").collect();
    let request = SigningRequest::of(&object).map_err(StatusError::internal)?;
    match signers::validate(
        spec.text("signerName"),
        &request,
        &usages,
        &options.requestheader_allowed_names,
    ) {
        Ok(()) => {
            let longest =
                i64::try_from(options.cluster_signing_duration.as_secs()).unwrap_or(i64::MAX);
            let end = now.saturating_add(
                spec.int("expirationSeconds")
                    .map_or(longest, |asked| asked.min(longest)),
            );
            // Read each time: the CA may have been replaced.
            let signed = Authority::load(certificates, key)
                .and_then(|ca| ca.sign(&request, &usages, now - BACKDATED..end));
            object.object("status").put(
                "certificate",
                STANDARD.encode(signed.map_err(StatusError::internal)?),
            );
        }
        Err(why) => {
            let mut conditions = object.sub("status").items("conditions").to_vec();
            conditions.push(
                json!({ "type": "Failed", "status": "True", "reason": "SignerValidationFailure", "message": why }),
            );
            object.object("status").put("conditions", conditions);
        }
    }
    about.subresource = "status".to_owned();
    write::update(cluster, about, &object).await
}

/// Deletes a PodCertificateRequest that is old. Its node has read the response by then, or has made
/// another request.
pub(super) async fn expire_pod_request(
    cluster: &Cluster,
    about: Request,
    object: Value,
) -> Result<(), StatusError> {
    match epoch_seconds(object.at(&["metadata", "creationTimestamp"])) {
        Some(created) if created + HOUR / 4 < time::now().as_second() => {
            write::delete(cluster, about, &object).await
        }
        _ => Ok(()),
    }
}

fn is_due(request: &Value) -> bool {
    signers::ALL.contains(&request.sub("spec").text("signerName"))
        && condition(request, "Approved").is_some()
        && condition(request, "Failed").is_none()
        && !request.sub("status").present("certificate")
}

/// A response is kept for an hour, or while its certificate holds if that is shorter; a request
/// waits for one a day.
fn is_over(request: &Value, now: i64) -> bool {
    let is_older =
        |time: &Value, age: i64| epoch_seconds(time).is_some_and(|time| time + age < now);
    let since = |verdict: &str| {
        condition(request, verdict).map(|condition| condition.sub("lastUpdateTime"))
    };
    match (
        since("Denied").or(since("Failed")),
        since("Approved"),
        request.sub("status").text("certificate"),
    ) {
        (Some(refused), _, _) => is_older(refused, HOUR),
        (None, Some(approved), "") => is_older(approved, 24 * HOUR),
        (None, Some(approved), chain) => {
            is_older(approved, HOUR) || expiry(chain).is_ok_and(|end| end < now)
        }
        (None, None, _) => is_older(request.at(&["metadata", "creationTimestamp"]), 24 * HOUR),
    }
}
