//! The EncryptionConfiguration file (`apiserver.config.k8s.io/v1`), validated as upstream's
//! `validation_encryption.go` does.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use apiserver_validation::config_file;
use apiserver_validation::config_file::Error;
use base64::Engine;
use base64::engine::GeneralPurpose;
use base64::engine::general_purpose::PAD;
use serde::Deserialize;
use sha2::{Digest, Sha256};

use super::ciphers::Algorithm;

const API_VERSION: &str = "apiserver.config.k8s.io/v1";
const KMS_TIMEOUT: Duration = Duration::from_secs(3);
/// As tolerant as Go's decoder.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    PAD.with_decode_allow_trailing_bits(true),
);

/// A valid configuration.
pub(super) struct Configuration {
    pub sections: Vec<Section>,
    /// `sha256:` and the hash of the file's text.
    pub hash: String,
}

pub(super) struct Section {
    pub resources: Vec<Pattern>,
    /// The first one writes. A provider with several keys is here once for each.
    pub providers: Vec<ProviderConfig>,
}

/// `resource.group`, where the resource, or both, may be `*`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pattern {
    pub group: String,
    pub resource: String,
}

pub(super) enum ProviderConfig {
    Identity,
    Key {
        algorithm: Algorithm,
        name: String,
        secret: Vec<u8>,
    },
    Kms {
        name: String,
        socket: String,
        timeout: Duration,
    },
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    api_version: String,
    kind: String,
    #[serde(default)]
    resources: Vec<FileSection>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct FileSection {
    resources: Vec<String>,
    providers: Vec<FileProvider>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileProvider {
    identity: Option<FileIdentity>,
    aesgcm: Option<FileKeys>,
    aescbc: Option<FileKeys>,
    secretbox: Option<FileKeys>,
    kms: Option<FileKms>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileIdentity {}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct FileKeys {
    keys: Vec<FileKey>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct FileKey {
    name: String,
    secret: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct FileKms {
    api_version: String,
    name: String,
    endpoint: String,
    timeout: Option<String>,
    cachesize: Option<i64>,
}

impl Pattern {
    pub fn new(group: &str, resource: &str) -> Pattern {
        Pattern {
            group: group.to_owned(),
            resource: resource.to_owned(),
        }
    }

    fn parse(text: &str) -> Result<Pattern, &'static str> {
        let (resource, group) = text.split_once('.').unwrap_or((text, ""));
        match (resource, group) {
            _ if text.to_lowercase() != text => {
                Err("resource name should not contain capital letters")
            }
            _ if text == "*" => Err(
                "use '*.' to encrypt all the resources from core API group or *.* to encrypt all resources",
            ),
            ("apiserveripinfo" | "serviceipallocations" | "servicenodeportallocations", "") => {
                Err("resources which do not have REST API/s cannot be encrypted")
            }
            (_, "events.k8s.io") => Err(
                "'*.events.k8s.io' objects are stored using the 'events' API group in etcd. Use 'events' instead in the config file",
            ),
            (_, "extensions") => {
                Err("'extensions' group has been removed and cannot be used for encryption")
            }
            (_, "*") if resource != "*" => {
                Err("encrypting the same resource across groups is not supported")
            }
            _ => Ok(Pattern::new(group, resource)),
        }
    }

    /// Whether this is a wildcard that includes the other.
    fn masks(&self, other: &Pattern) -> bool {
        self.resource == "*" && (self.group == "*" || self.group == other.group)
    }
}

impl Configuration {
    pub fn read(path: &Path) -> Result<Configuration, Error> {
        Configuration::parse(&config_file::read_text(path)?)
            .map_err(|problem| Error::in_file(path, problem))
    }

    /// None if the file still has this hash.
    pub(super) fn read_if_changed(path: &Path, hash: &str) -> Result<Option<Configuration>, Error> {
        let is_unchanged = hash_of(&config_file::read_text(path)?) == hash;
        (!is_unchanged)
            .then(|| Configuration::read(path))
            .transpose()
    }

    pub fn parse(text: &str) -> Result<Configuration, String> {
        let file: File = config_file::from_yaml(text)?;
        if file.api_version != API_VERSION
            || !matches!(&*file.kind, "EncryptionConfiguration" | "EncryptionConfig")
        {
            return Err(format!(
                "expected apiVersion {API_VERSION} and kind EncryptionConfiguration"
            ));
        }
        if file.resources.is_empty() {
            return Err("resources: Required value: at least one resources is required".to_owned());
        }
        let (mut sections, mut kms_names) = (Vec::new(), BTreeSet::new());
        for (index, section) in file.resources.iter().enumerate() {
            let field = format!("resources[{index}]");
            let resources = patterns(&section.resources, &sections, &format!("{field}.resources"))?;
            let mut providers = Vec::new();
            for (index, provider) in section.providers.iter().enumerate() {
                providers.extend(
                    provider.validate(&format!("{field}.providers[{index}]"), &mut kms_names)?,
                );
            }
            if providers.is_empty() {
                return Err(format!(
                    "{field}.providers: Required value: at least one provider is required"
                ));
            }
            sections.push(Section {
                resources,
                providers,
            });
        }
        Ok(Configuration {
            sections,
            hash: hash_of(text),
        })
    }
}

fn hash_of(text: &str) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(text)))
}

fn patterns(names: &[String], earlier: &[Section], field: &str) -> Result<Vec<Pattern>, String> {
    if names.is_empty() {
        return Err(format!(
            "{field}: Required value: at least one resource is required"
        ));
    }
    let mut patterns: Vec<Pattern> = Vec::new();
    for (index, name) in names.iter().enumerate() {
        let invalid = |why: &str| format!("{field}[{index}]: Invalid value: {name:?}: {why}");
        let pattern = Pattern::parse(name).map_err(invalid)?;
        if patterns.contains(&pattern) {
            return Err(invalid(
                "the same resource cannot be specified multiple times",
            ));
        }
        if patterns
            .iter()
            .any(|other| other.masks(&pattern) || pattern.masks(other))
        {
            return Err(invalid(
                "using overlapping resources such as 'secrets' and '*.' in the same resource list is not allowed as they will be masked",
            ));
        }
        if let Some(mask) = earlier
            .iter()
            .flat_map(|section| &section.resources)
            .find(|other| other.masks(&pattern))
        {
            return Err(format!(
                "resource {name:?} is masked by earlier rule \"*.{}\"",
                mask.group
            ));
        }
        patterns.push(pattern);
    }
    Ok(patterns)
}

impl FileProvider {
    fn validate(
        &self,
        field: &str,
        kms_names: &mut BTreeSet<String>,
    ) -> Result<Vec<ProviderConfig>, String> {
        match (
            &self.identity,
            &self.aesgcm,
            &self.aescbc,
            &self.secretbox,
            &self.kms,
        ) {
            (Some(_), None, None, None, None) => Ok(vec![ProviderConfig::Identity]),
            (None, Some(keys), None, None, None) => keys.validate(Algorithm::AesGcm, field),
            (None, None, Some(keys), None, None) => keys.validate(Algorithm::AesCbc, field),
            (None, None, None, Some(keys), None) => keys.validate(Algorithm::Secretbox, field),
            (None, None, None, None, Some(kms)) => Ok(vec![
                kms.validate(kms_names)
                    .map_err(|problem| format!("{field}.kms.{problem}"))?,
            ]),
            (None, None, None, None, None) => Err(format!(
                "{field}: provider does not contain any of the expected providers: KMS, AESGCM, AESCBC, Secretbox, Identity"
            )),
            _ => Err(format!(
                "{field}: more than one provider specified in a single element, should split into different list elements"
            )),
        }
    }
}

impl FileKeys {
    fn validate(&self, algorithm: Algorithm, field: &str) -> Result<Vec<ProviderConfig>, String> {
        let field = format!("{field}.{}.keys", algorithm.name());
        if self.keys.is_empty() {
            return Err(format!(
                "{field}: Required value: at least one keys is required"
            ));
        }
        let mut keys = Vec::new();
        for (index, key) in self.keys.iter().enumerate() {
            if key.name.is_empty() {
                return Err(format!(
                    "{field}[{index}].name: Required value: name is a mandatory field for a key"
                ));
            }
            let invalid =
                |why: &str| format!("{field}[{index}].secret: Invalid value: \"REDACTED\": {why}");
            let secret = BASE64.decode(key.secret.replace(['\r', '\n'], ""));
            let secret = secret.map_err(|_| invalid("secrets must be base64 encoded"))?;
            let (length, expected) = (secret.len(), algorithm.key_lengths());
            if !expected.contains(&length) {
                let why = format!(
                    "secret is not of the expected length, got {length}, expected one of {expected:?}"
                );
                return Err(invalid(&why));
            }
            keys.push(ProviderConfig::Key {
                algorithm,
                name: key.name.clone(),
                secret,
            });
        }
        Ok(keys)
    }
}

impl FileKms {
    fn validate(&self, names: &mut BTreeSet<String>) -> Result<ProviderConfig, String> {
        let name = self.name.clone();
        if self.api_version != "v2" {
            return Err(
                "apiVersion: only v2 is supported; KMS v1, the default, is deprecated".to_owned(),
            );
        }
        if name.is_empty() {
            return Err(
                "name: Required value: name is a mandatory field for a provider".to_owned(),
            );
        }
        if name.contains(':') {
            return Err(format!(
                "name: invalid KMS provider name {name}, must not contain ':'"
            ));
        }
        if !names.insert(name.clone()) {
            return Err(format!(
                "name: duplicate KMS provider name {name}, names must be unique"
            ));
        }
        if self.cachesize.is_some() {
            return Err("cachesize: cachesize is not supported in v2".to_owned());
        }
        let Some(path) = self
            .endpoint
            .strip_prefix("unix://")
            .filter(|path| path.starts_with('/'))
        else {
            return Err(format!(
                "endpoint: Invalid value: {:?}: expected unix:///PATH",
                self.endpoint
            ));
        };
        // `unix:///@name` is a socket in Linux's abstract namespace.
        let socket = path
            .strip_prefix("/@")
            .map_or_else(|| path.to_owned(), |name| format!("\0{name}"));
        let timeout = self
            .timeout
            .as_deref()
            .map_or(Ok(KMS_TIMEOUT), keelson_formats::durations::parse);
        let timeout = timeout.ok().filter(|timeout| !timeout.is_zero());
        let timeout = timeout.ok_or("timeout: timeout should be a positive value, such as 3s")?;
        Ok(ProviderConfig::Kms {
            name,
            socket,
            timeout,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const KEY: &str = "{keys: [{name: a, secret: c2VjcmV0IGlzIHNlY3VyZQ==}]}";
    const KMS: &str = "apiVersion: v2, name: a, endpoint: 'unix:///a'";

    fn file(sections: &str) -> String {
        format!(
            "apiVersion: {API_VERSION}\nkind: EncryptionConfiguration\nresources: [{sections}]\n"
        )
    }

    #[test]
    fn mistakes_are_named_and_no_secret_is_shown() {
        let of = |resources: &str| {
            format!("{{resources: [{resources}], providers: [{{identity: {{}}}}]}}")
        };
        let by = |providers: &str| format!("{{resources: [secrets], providers: [{providers}]}}");
        for (sections, words) in [
            (String::new(), "at least one resources"),
            (of(""), "at least one resource"),
            (of("Secrets"), "capital letters"),
            (of("'*'"), "use '*.'"),
            (of("'secrets.*'"), "across groups"),
            (of("events.events.k8s.io"), "Use 'events' instead"),
            (of("secrets, 'secrets.'"), "multiple times"),
            (of("secrets, '*.'"), "overlapping"),
            (
                format!("{}, {}", of("'*.*'"), of("secrets")),
                r#"resource "secrets" is masked by earlier rule "*.*""#,
            ),
            (by(""), "at least one provider"),
            (by("{}"), "does not contain any"),
            (
                by(&format!("{{aesgcm: {KEY}, identity: {{}}}}")),
                "more than one provider",
            ),
            (by(&format!("{{aesgmc: {KEY}}}")), "unknown field `aesgmc`"),
            (
                by(&format!("{{secretbox: {KEY}}}")),
                "secretbox.keys[0].secret: Invalid value: \"REDACTED\"",
            ),
            (
                by("{aescbc: {keys: [{name: a, secret: 'c2Vj!'}]}}"),
                "must be base64",
            ),
            (by("{kms: {name: a, endpoint: 'unix:///a'}}"), "only v2"),
            (
                by("{kms: {apiVersion: v2, name: a, endpoint: 'tcp://a'}}"),
                "expected unix:///PATH",
            ),
            (
                by(&format!("{{kms: {{{KMS}, timeout: 0s}}}}")),
                "positive value",
            ),
            (
                by(&format!("{{kms: {{{KMS}}}}}, {{kms: {{{KMS}}}}}")),
                "duplicate KMS provider name",
            ),
        ] {
            let problem = Configuration::parse(&file(&sections))
                .err()
                .unwrap_or_default();
            assert!(
                problem.contains(words) && !problem.contains("c2Vj"),
                "{sections}: {problem}"
            );
        }
    }

    proptest! {
        #[test]
        fn an_accepted_file_can_write_every_resource_that_it_names(at in 0..200_usize, junk in "[ -~]{0,3}") {
            let mut text = file(&format!("{{resources: [secrets], providers: [{{aesgcm: {KEY}}}, {{kms: {{{KMS}}}}}]}}"));
            text.replace_range(at..=at, &junk);
            for section in Configuration::parse(&text).into_iter().flat_map(|parsed| parsed.sections) {
                prop_assert!(!section.resources.is_empty() && !section.providers.is_empty());
            }
        }
    }
}
