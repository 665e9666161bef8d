//! The file of a `clusterTrustBundle` source: the certificates of the bundles that it selects, each
//! once and without comments.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use k8s_openapi::api::core::v1::ClusterTrustBundleProjection;
use keelson_client::labels;
use pem::{EncodeConfig, LineEnding};

use crate::environment::ConfigError;

pub fn anchors<'a>(
    source: &ClusterTrustBundleProjection,
    bundles: impl IntoIterator<Item = &'a Arc<ClusterTrustBundle>>,
) -> Result<String, ConfigError> {
    let selector = labels::selector(source.label_selector.as_ref());
    let selected = bundles.into_iter().filter(|bundle| match source.name {
        Some(_) => bundle.metadata.name == source.name,
        None => {
            bundle.spec.signer_name == source.signer_name
                && selector.matches(&bundle.metadata.labels.as_ref())
        }
    });
    let mut anchors = BTreeSet::new();
    for bundle in selected {
        anchors.extend(blocks(&bundle.spec.trust_bundle)?);
    }
    if anchors.is_empty() && source.optional != Some(true) {
        return Err(ConfigError(match &source.name {
            Some(name) => {
                format!(
                    "while getting ClusterTrustBundle: clustertrustbundle.certificates.k8s.io {name:?} not found"
                )
            }
            None => "combination of signerName and labelSelector matched zero ClusterTrustBundles"
                .to_owned(),
        }));
    }
    Ok(anchors.into_iter().collect())
}

/// Returns the PEM blocks of a text in the form that every library reads.
pub fn blocks(text: &str) -> Result<Vec<String>, ConfigError> {
    let blocks = pem::parse_many(text)
        .map_err(|error| ConfigError(format!("cannot read the certificates: {error}")))?;
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    Ok(blocks
        .iter()
        .map(|block| pem::encode_config(&pem::Pem::new(block.tag(), block.contents()), config))
        .collect())
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_source_selects_by_name_or_by_signer_and_labels() {
        let [a, b, c] = ["YQ==", "Yg==", "Yw=="].map(|data| {
            format!("-----BEGIN CERTIFICATE-----\n{data}\n-----END CERTIFICATE-----\n")
        });
        let bundle = |name: &str, signer: Option<&str>, text: String| {
            let spec = json!({"signerName": signer, "trustBundle": text});
            Arc::new(
                from_value(
                    json!({"metadata": {"name": name, "labels": {"is": name}}, "spec": spec}),
                )
                .unwrap(),
            )
        };
        let bundles = [
            bundle(
                "old",
                Some("x.io/ca"),
                format!("a comment\n{a}").replace('\n', "\r\n"),
            ),
            bundle("new", Some("x.io/ca"), format!("{b}{a}")),
            bundle("plain", None, c.clone()),
        ];
        for (source, expected) in [
            (json!({"name": "plain"}), Some(c)),
            (json!({"name": "absent"}), None),
            (
                json!({"name": "absent", "optional": true}),
                Some(String::new()),
            ),
            (
                json!({"signerName": "x.io/ca", "labelSelector": {}}),
                Some(format!("{a}{b}")),
            ),
            (
                json!({"signerName": "x.io/ca", "labelSelector": {"matchLabels": {"is": "old"}}}),
                Some(a),
            ),
            (json!({"signerName": "x.io/ca"}), None),
        ] {
            assert_eq!(
                anchors(&from_value(source.clone()).unwrap(), &bundles).ok(),
                expected,
                "{source}"
            );
        }
    }
}
