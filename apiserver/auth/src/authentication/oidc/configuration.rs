//! The file of `--authentication-config`: apiserver.config.k8s.io's AuthenticationConfiguration,
//! the same in all its versions.

use apiserver_validation::config_file;
use serde::Deserialize;

/// The `apiVersion`s that the file may have.
const VERSIONS: [&str; 3] = [
    "apiserver.config.k8s.io/v1",
    "apiserver.config.k8s.io/v1beta1",
    "apiserver.config.k8s.io/v1alpha1",
];

/// The content of an AuthenticationConfiguration file.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Configuration {
    pub api_version: String,
    pub kind: String,
    pub jwt: Vec<JwtAuthenticator>,
    pub anonymous: Option<Anonymous>,
}

impl Configuration {
    pub fn parse(text: &str) -> Result<Configuration, String> {
        let parsed: Configuration = config_file::from_yaml(text)?;
        match parsed.kind == "AuthenticationConfiguration"
            && VERSIONS.contains(&parsed.api_version.as_str())
        {
            true => Ok(parsed),
            false => Err(format!(
                "expected kind AuthenticationConfiguration of {}, got {:?} of {:?}",
                VERSIONS[0], parsed.kind, parsed.api_version
            )),
        }
    }
}

/// Whether anonymous requests are accepted, and at which paths.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Anonymous {
    pub enabled: bool,
    pub conditions: Vec<Condition>,
}

/// A path at which anonymous requests are accepted.
#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Condition {
    pub path: String,
}

/// The settings for one JWT issuer: how its tokens are validated and mapped to users.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct JwtAuthenticator {
    pub issuer: Issuer,
    pub claim_validation_rules: Vec<ClaimRule>,
    pub claim_mappings: ClaimMappings,
    pub user_validation_rules: Vec<UserRule>,
}

/// Where an issuer's keys are discovered, and which audiences its tokens must have.
#[derive(Debug, Default, Clone, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Issuer {
    pub url: String,
    #[serde(rename = "discoveryURL")]
    pub discovery_url: String,
    /// The CA of the issuer's TLS certificate, in PEM.
    pub certificate_authority: String,
    pub audiences: Vec<String>,
    pub audience_match_policy: String,
    pub egress_selector_type: String,
}

/// A requirement on a token: a claim with a required value, or a CEL expression that must be true.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ClaimRule {
    pub claim: String,
    pub required_value: String,
    pub expression: String,
    pub message: String,
}

/// How a user's name, groups, UID and extras are derived from a token's claims.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClaimMappings {
    pub username: Prefixed,
    pub groups: Prefixed,
    pub uid: Uid,
    pub extra: Vec<Extra>,
}

/// The source of a user's name or groups: a claim with a prefix, or a CEL expression.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Prefixed {
    pub claim: String,
    pub prefix: Option<String>,
    pub expression: String,
}

/// The source of a user's UID: a claim or a CEL expression.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Uid {
    pub claim: String,
    pub expression: String,
}

/// A key of the user's `extra`, and the CEL expression that gives its values.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Extra {
    pub key: String,
    pub value_expression: String,
}

/// A CEL expression that must be true of the mapped user, and the message if it is not.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct UserRule {
    pub expression: String,
    pub message: String,
}
