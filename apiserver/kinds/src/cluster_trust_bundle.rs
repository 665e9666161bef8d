//! ClusterTrustBundle (certificates.k8s.io/v1): CA certificates that every pod may mount.

use std::collections::BTreeMap;

use apiserver_cluster::certificates::GROUP;
use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, names};
use keelson_objects::field::FieldError;
use keelson_objects::meta;
use serde_json::Value;

use crate::signers;

const MAX_BUNDLE_BYTES: usize = 1 << 20;

pub fn kind() -> Kind {
    let cell = Cell::Read(|bundle, _| cells::or_none(signer(bundle)));
    Kind::new(GROUP, "v1", "ClusterTrustBundle", "clustertrustbundles")
        .cluster_scoped()
        .columns(vec![Column::new(
            "SignerName",
            "string",
            "The signer whose certificates the bundle verifies.",
            cell,
        )])
        .selectable_field("spec.signerName", |bundle| signer(bundle).to_owned())
        .strategy(BundleStrategy)
}

fn signer(bundle: &Value) -> &str {
    bundle.sub("spec").text("signerName")
}

struct BundleStrategy;

impl Strategy for BundleStrategy {
    fn validate(&self, _context: &Context<'_>, bundle: &Value) -> Vec<FieldError> {
        let (name, signer, mut errors) = (meta::name(bundle), signer(bundle), Errors::new());
        errors.messages(
            &Path::root("metadata.name"),
            name,
            signers::check_bundle_name(name, signer),
        );
        if !signer.is_empty() {
            signers::validate_name(signer, &Path::root("spec.signerName"), &mut errors);
        }
        let (text, path) = (
            bundle.sub("spec").text("trustBundle"),
            Path::root("spec.trustBundle"),
        );
        if text.len() > MAX_BUNDLE_BYTES {
            errors.too_long(&path, MAX_BUNDLE_BYTES);
        } else if let Err(why) = check_anchors(text) {
            errors.invalid(&path, "<value omitted>", why);
        }
        errors.into_vec()
    }

    fn validate_update(
        &self,
        _context: &Context<'_>,
        bundle: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        Errors::of(|errors| {
            errors.immutable(
                &Path::root("spec.signerName"),
                &signer(bundle).into(),
                &signer(old).into(),
            )
        })
    }

    /// The rule for the name depends on the signer, so `validate` has it.
    fn validate_name(&self, name: &str, _prefix: bool) -> Vec<String> {
        names::path_segment(name)
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

fn check_anchors(text: &str) -> Result<(), String> {
    let blocks = pem::parse_many(text).map_err(|error| format!("is not valid PEM: {error}"))?;
    let mut seen = BTreeMap::new();
    for (index, block) in blocks.iter().enumerate() {
        if block.tag() != "CERTIFICATE" {
            return Err(format!("entry {index} has bad block type: {}", block.tag()));
        }
        if block.headers().iter().next().is_some() {
            return Err(format!("entry {index} has PEM block headers"));
        }
        let Ok(([], certificate)) = x509_parser::parse_x509_certificate(block.contents()) else {
            return Err(format!("entry {index} does not parse as X.509"));
        };
        if !certificate.is_ca() {
            return Err(format!("entry {index} does not have the CA bit set"));
        }
        if let Some(first) = seen.insert(block.contents(), index) {
            return Err(format!(
                "duplicate trust anchor (indices [{first} {index}])"
            ));
        }
    }
    if blocks.is_empty() {
        Err("at least one trust anchor must be provided".to_owned())
    } else {
        Ok(())
    }
}
