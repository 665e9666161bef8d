//! CertificateSigningRequest (certificates.k8s.io/v1): somebody asks, somebody approves, a signer
//! issues.

use std::collections::HashSet;

use apiserver_cluster::certificates::{GROUP, RESOURCE, SigningRequest, expiry};
use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource, Variant, Verb};
use apiserver_validation::conditions::condition;
use apiserver_validation::fields::{Fields, FieldsMut, same};
use apiserver_validation::{Errors, Path, names};
use keelson_formats::durations::human_duration;
use keelson_objects::field::FieldError;
use serde_json::{Value, json};

use crate::signers;

const USAGES: &[&str] = &[
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];
/// Conditions that stay once they are there. Only the subresource `approval` sets the first two.
const VERDICTS: [&str; 3] = ["Approved", "Denied", "Failed"];

pub fn kind() -> Kind {
    let duration = |request: &Value, _| {
        cells::or_none(
            &request
                .sub("spec")
                .int("expirationSeconds")
                .map(human_duration)
                .unwrap_or_default(),
        )
    };
    Kind::new(GROUP, "v1", "CertificateSigningRequest", RESOURCE)
        .cluster_scoped()
        .short_names(&["csr"])
        .columns(vec![
            cells::age_column(),
            Column::new(
                "SignerName",
                "string",
                "Who is asked to sign.",
                Cell::Path(&["spec", "signerName"]),
            ),
            Column::new(
                "Requestor",
                "string",
                "Who asks.",
                Cell::Path(&["spec", "username"]),
            ),
            Column::new(
                "RequestedDuration",
                "string",
                "How long the certificate shall hold.",
                Cell::Read(duration),
            ),
            Column::new(
                "Condition",
                "string",
                "How far the request has come.",
                Cell::Read(progress),
            ),
        ])
        .selectable_field("spec.signerName", |request| {
            request.sub("spec").text("signerName").to_owned()
        })
        .subresource(Subresource::variant(
            "approval",
            Verb::GET_PATCH_UPDATE,
            Approval,
        ))
        .subresource(Subresource::status())
        .strategy(RequestStrategy)
}

fn progress(request: &Value, _now: i64) -> Value {
    let has = |verdict: &&str| condition(request, verdict).is_some();
    let mut words = vec![
        ["Denied", "Approved"]
            .into_iter()
            .find(has)
            .unwrap_or("Pending"),
    ];
    words.extend(Some("Failed").filter(has));
    words.extend(
        request
            .sub("status")
            .present("certificate")
            .then_some("Issued"),
    );
    words.join(",").into()
}

struct RequestStrategy;

impl Strategy for RequestStrategy {
    fn prepare_for_create(&self, context: &Context<'_>, request: &mut Value) {
        let user = context.user;
        let who = [
            ("username", json!(user.name)),
            ("uid", json!(user.uid)),
            ("groups", json!(user.groups)),
            ("extra", json!(user.extra)),
        ];
        for (field, value) in who {
            request.object("spec").put(
                field,
                if apiserver_validation::fields::is_empty(&value) {
                    Value::Null
                } else {
                    value
                },
            );
        }
        request.object("status");
    }

    fn prepare_for_update(&self, _context: &Context<'_>, request: &mut Value, old: &Value) {
        request.put("spec", old.sub("spec").clone());
    }

    fn prepare_for_status_update(&self, context: &Context<'_>, request: &mut Value, old: &Value) {
        date_conditions(request, old, context.now);
    }

    fn validate(&self, _context: &Context<'_>, request: &Value) -> Vec<FieldError> {
        let (spec, path, mut errors) = (request.sub("spec"), Path::root("spec"), Errors::new());
        if let Err(why) = SigningRequest::of(request) {
            errors.invalid(&path.child("request"), spec.text("request"), why);
        }
        let (usages, mut seen) = (path.child("usages"), HashSet::new());
        if spec.items("usages").is_empty() {
            errors.required(&usages, "");
        }
        for (index, usage) in spec.strings("usages").enumerate() {
            errors.one_of(&usages.index(index), usage, USAGES);
            if !seen.insert(usage) {
                errors.duplicate(&usages.index(index), usage);
            }
        }
        match spec.text("signerName") {
            name @ "kubernetes.io/legacy-unknown" => {
                errors.invalid(
                    &path.child("signerName"),
                    name,
                    "the legacy signerName is not allowed via this API version",
                );
            }
            name => signers::validate_name(name, &path.child("signerName"), &mut errors),
        }
        if let Some(seconds) = spec
            .int("expirationSeconds")
            .filter(|seconds| *seconds < 600)
        {
            let why = "may not specify a duration less than 600 seconds (10 minutes)";
            errors.invalid(&path.child("expirationSeconds"), seconds, why);
        }
        errors.into_vec()
    }

    fn validate_status_update(
        &self,
        _context: &Context<'_>,
        request: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = validate_conditions(request, old, &VERDICTS[..2]);
        let path = Path::root("status.certificate");
        match [request, old].map(|request| request.sub("status").text("certificate")) {
            [new, old] if new == old => {}
            [new, ""] => errors.messages(
                &path,
                "<certificate data>",
                expiry(new).err().into_iter().collect(),
            ),
            _ => errors.forbidden(&path, "updates may not modify existing certificate content"),
        }
        errors.into_vec()
    }

    fn validate_name(&self, name: &str, _prefix: bool) -> Vec<String> {
        names::path_segment(name)
    }
}

struct Approval;

impl Variant for Approval {
    fn prepare(&self, context: &Context<'_>, request: &mut Value, old: &Value) {
        request.put("spec", old.sub("spec").clone());
        request
            .object("status")
            .put("certificate", old.at(&["status", "certificate"]).clone());
        date_conditions(request, old, context.now);
    }

    fn validate(&self, _context: &Context<'_>, request: &Value, old: &Value) -> Vec<FieldError> {
        validate_conditions(request, old, &[]).into_vec()
    }
}

fn date_conditions(request: &mut Value, old: &Value, now: &str) {
    for own in request.object("status").items_mut("conditions") {
        let before = condition(old, own.text("type"))
            .filter(|before| before.text("status") == own.text("status"));
        own.put_if_absent("lastUpdateTime", now);
        own.put_if_absent(
            "lastTransitionTime",
            before.map_or(now, |before| before.text("lastTransitionTime")),
        );
    }
}

/// The conditions that are `fixed` are not this writer's to add or change.
fn validate_conditions(request: &Value, old: &Value, fixed: &[&str]) -> Errors {
    let (path, mut errors, mut seen) = (
        Path::root("status.conditions"),
        Errors::new(),
        HashSet::new(),
    );
    for (index, own) in request.sub("status").items("conditions").iter().enumerate() {
        let (name, at) = (own.text("type"), path.index(index));
        if name.is_empty() {
            errors.required(&at.child("type"), "");
        }
        let allowed: &[&str] = if VERDICTS.contains(&name) {
            &["True"]
        } else {
            &["False", "True", "Unknown"]
        };
        errors.one_of(&at.child("status"), own.text("status"), allowed);
        if !seen.insert(name) {
            errors.duplicate(&at.child("type"), name);
        } else if VERDICTS[..2].contains(&name)
            && seen.contains("Approved")
            && seen.contains("Denied")
        {
            errors.invalid(
                &path,
                name,
                "Approved and Denied conditions are mutually exclusive",
            );
        }
    }
    for name in VERDICTS {
        let change = match (condition(old, name), condition(request, name)) {
            (Some(_), None) => "remove",
            (None, Some(_)) if fixed.contains(&name) => "add",
            (Some(before), Some(after)) if fixed.contains(&name) && !same(before, after) => {
                "modify"
            }
            _ => continue,
        };
        errors.forbidden(
            &path,
            format!("updates may not {change} a condition of type {name:?}"),
        );
    }
    errors
}
