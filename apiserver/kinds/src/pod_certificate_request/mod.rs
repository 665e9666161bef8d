//! PodCertificateRequest (certificates.k8s.io/v1): a node asks a signer for the certificate of one
//! of its pods (KEP-4317).

mod x509;

use apiserver_cluster::certificates::GROUP;
use apiserver_registry::tables::age::epoch_seconds;
use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::fields::{Fields, FieldsMut, same};
use apiserver_validation::{Errors, Path, conditions, names};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keelson_objects::field::FieldError;
use serde_json::Value;

use crate::signers;

const OUTCOMES: [&str; 3] = ["Issued", "Denied", "Failed"];
const TIMES: [&str; 3] = ["notBefore", "beginRefreshAt", "notAfter"];
const MAX_UID_LENGTH: usize = 128;
const MAX_REQUEST_BYTES: usize = 10 << 10;
const MAX_CHAIN_BYTES: usize = 100 << 10;
const MINUTE: i64 = 60;

pub fn kind() -> Kind {
    let text = |name, description, cell| Column::new(name, "string", description, cell);
    let annotations = Cell::Read(|request, _| {
        cells::labels(request.at(&["spec", "unverifiedUserAnnotations"])).into()
    });
    Kind::new(
        GROUP,
        "v1",
        "PodCertificateRequest",
        "podcertificaterequests",
    )
    .columns(vec![
        text(
            "PodName",
            "The pod that mounts the certificate.",
            Cell::Path(&["spec", "podName"]),
        ),
        text(
            "ServiceAccountName",
            "The pod's service account.",
            Cell::Path(&["spec", "serviceAccountName"]),
        ),
        text(
            "NodeName",
            "The pod's node.",
            Cell::Path(&["spec", "nodeName"]),
        ),
        text(
            "SignerName",
            "The signer that is asked.",
            Cell::Path(&["spec", "signerName"]),
        ),
        text(
            "State",
            "The signer's response.",
            Cell::Read(|request, _| outcome(request).unwrap_or("Pending").into()),
        ),
        text(
            "UnverifiedUserAnnotations",
            "What the pod passes to the signer.",
            annotations,
        )
        .wide(),
    ])
    .selectable_field("spec.signerName", |request| {
        request.sub("spec").text("signerName").to_owned()
    })
    .selectable_field("spec.podName", |request| {
        request.sub("spec").text("podName").to_owned()
    })
    .selectable_field("spec.nodeName", |request| {
        request.sub("spec").text("nodeName").to_owned()
    })
    .subresource(Subresource::status())
    .strategy(RequestStrategy)
}

fn outcome(request: &Value) -> Option<&str> {
    request
        .sub("status")
        .items("conditions")
        .first()
        .map(|condition| condition.text("type"))
}

fn stub(request: &Value) -> Vec<u8> {
    STANDARD
        .decode(request.sub("spec").text("stubPKCS10Request"))
        .unwrap_or_default()
}

struct RequestStrategy;

impl Strategy for RequestStrategy {
    fn prepare_for_status_update(&self, _context: &Context<'_>, request: &mut Value, old: &Value) {
        for field in ["labels", "annotations", "finalizers", "ownerReferences"] {
            request
                .object("metadata")
                .put(field, old.at(&["metadata", field]).clone());
        }
    }

    fn validate(&self, _context: &Context<'_>, request: &Value) -> Vec<FieldError> {
        let (spec, path, mut errors) = (request.sub("spec"), Path::root("spec"), Errors::new());
        signers::validate_name(
            spec.text("signerName"),
            &path.child("signerName"),
            &mut errors,
        );
        let field = "unverifiedUserAnnotations";
        signers::validate_annotations(spec.sub(field), &path.child(field), &mut errors);
        for (name, uid) in [
            ("podName", "podUID"),
            ("serviceAccountName", "serviceAccountUID"),
            ("nodeName", "nodeUID"),
        ] {
            errors.messages(
                &path.child(name),
                spec.text(name),
                names::dns1123_subdomain(spec.text(name)),
            );
            match spec.text(uid).len() {
                0 => errors.invalid(&path.child(uid), "", "must not be empty"),
                1..=MAX_UID_LENGTH => {}
                _ => errors.too_long(&path.child(uid), MAX_UID_LENGTH),
            }
        }
        let lifetimes = signers::lifetimes(spec.text("signerName"));
        if let Some(seconds) = spec
            .int("maxExpirationSeconds")
            .filter(|seconds| !lifetimes.contains(seconds))
        {
            let why = format!(
                "must be in the range [{}, {}]",
                lifetimes.start(),
                lifetimes.end()
            );
            errors.invalid(&path.child("maxExpirationSeconds"), seconds, why);
        }
        let (stub, path) = (stub(request), path.child("stubPKCS10Request"));
        if stub.len() > MAX_REQUEST_BYTES {
            errors.too_long(&path, MAX_REQUEST_BYTES);
        } else if let Err(why) = x509::requested_key(&stub) {
            errors.invalid_whole(&path, why);
        }
        errors.into_vec()
    }

    fn validate_whole_update(
        &self,
        _context: &Context<'_>,
        request: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        Errors::of(|errors| {
            errors.immutable(&Path::root("spec"), request.sub("spec"), old.sub("spec"))
        })
    }

    fn validate_status_update(
        &self,
        context: &Context<'_>,
        request: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let (status, mut errors) = (request.sub("status"), Errors::new());
        validate_conditions(status.items("conditions"), &mut errors);
        if !errors.is_empty() || same(status, old.sub("status")) {
            return errors.into_vec();
        }
        let has_certificate =
            status.present("certificateChain") || TIMES.iter().any(|time| status.present(time));
        let checked = match (outcome(old), outcome(request)) {
            (Some(_), _) => Err((
                "status",
                "immutable after PodCertificateRequest is issued, denied, or failed",
            )),
            (None, Some("Issued")) => check_certificate(
                request,
                epoch_seconds(&context.now.into()).unwrap_or_default(),
            ),
            (None, _) if !has_certificate => Ok(()),
            (None, Some(_)) => Err((
                "status",
                "non-condition status fields must be empty when denying or failing the PodCertificateRequest",
            )),
            (None, None) => Err((
                "status",
                r#"status is immutable unless transitioning to "Issued", "Denied", or "Failed""#,
            )),
        };
        if let Err((field, why)) = checked {
            errors.invalid_whole(&Path::root(field), why);
        }
        errors.into_vec()
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

fn validate_conditions(all: &[Value], errors: &mut Errors) {
    let path = Path::root("status.conditions");
    conditions::validate(all, &path, errors);
    for (index, condition) in all.iter().enumerate() {
        let (name, path) = (condition.text("type"), path.index(index));
        errors.one_of_in_order(&path.child("type"), name, &OUTCOMES);
        errors.one_of(&path.child("status"), condition.text("status"), &["True"]);
        if index > 0 {
            let why =
                r#"There may be at most one condition with type "Issued", "Denied", or "Failed""#;
            errors.invalid(&path.child("type"), name, why);
        }
    }
}

/// Checks an issued certificate against its request. The error has the first field that is wrong,
/// and the reason.
fn check_certificate(request: &Value, now: i64) -> Result<(), (&'static str, &'static str)> {
    const CHAIN: &str = "status.certificateChain";
    let require = |holds: bool, field, why| if holds { Ok(()) } else { Err((field, why)) };
    let status = request.sub("status");
    require(
        status.text("certificateChain").len() <= MAX_CHAIN_BYTES,
        CHAIN,
        "may not be more than 100 KiB",
    )?;
    let leaf = x509::leaf(status.text("certificateChain")).map_err(|why| (CHAIN, why))?;
    let is_requested = x509::requested_key(&stub(request)) == Ok(leaf.public_key);
    require(
        is_requested,
        CHAIN,
        "leaf certificate was not issued to the requested public key",
    )?;

    let [not_before, refresh, not_after] = TIMES.map(|time| epoch_seconds(status.sub(time)));
    let why = "must be set to the NotBefore time encoded in the leaf certificate";
    require(not_before == Some(leaf.not_before), "status.notBefore", why)?;
    let why = "must be set to within 5 minutes of kube-apiserver's current time";
    require(
        (leaf.not_before - now).abs() < 5 * MINUTE,
        "status.notBefore",
        why,
    )?;
    let why = "must be set to the NotAfter time encoded in the leaf certificate";
    require(not_after == Some(leaf.not_after), "status.notAfter", why)?;

    let (lifetime, longest) = (
        leaf.not_after - leaf.not_before,
        request.sub("spec").int("maxExpirationSeconds"),
    );
    require(
        lifetime >= signers::HOUR,
        CHAIN,
        "leaf certificate lifetime must be >= 1 hour",
    )?;
    require(
        Some(lifetime) <= longest,
        CHAIN,
        "leaf certificate lifetime must be <= spec.maxExpirationSeconds",
    )?;
    let window = leaf.not_before + 10 * MINUTE..=leaf.not_after - 10 * MINUTE;
    let why = "must be present and in the range [notbefore+10min, notafter-10min]";
    require(
        refresh.is_some_and(|refresh| window.contains(&refresh)),
        "status.beginRefreshAt",
        why,
    )
}
