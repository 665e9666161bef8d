//! What the files of a ConfigMap, Secret, downward API or projected volume are: sources in, files
//! out, no I/O.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    ConfigMap, DownwardAPIVolumeFile, KeyToPath, Pod, Secret, Volume,
};

use super::atomic_writer::{File, Payload};
use crate::environment::fields::{self, Surroundings};
use crate::environment::variables::Sources;
use crate::environment::{Budget, ConfigError};
use crate::spec;

/// The mode of a volume's files if the spec has no `defaultMode`.
const DEFAULT_MODE: i32 = 0o644;

/// A token that a projected volume asks for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenRequest {
    /// Empty: the API server's own audience.
    pub audience: String,
    pub expiration_seconds: i64,
}

/// The tokens that a pod's volumes ask for.
pub fn token_requests(pod: &Pod) -> Vec<TokenRequest> {
    let sources = spec::spec(pod)
        .volumes
        .iter()
        .flatten()
        .flat_map(spec::projections);
    let mut requests: Vec<TokenRequest> = sources
        .filter_map(|source| source.service_account_token.as_ref())
        .map(token_request)
        .collect();
    requests.sort();
    requests.dedup();
    requests
}

fn token_request(
    source: &k8s_openapi::api::core::v1::ServiceAccountTokenProjection,
) -> TokenRequest {
    TokenRequest {
        audience: source.audience.clone().unwrap_or_default(),
        expiration_seconds: source.expiration_seconds.unwrap_or(3600),
    }
}

/// The files of one volume, or why they cannot be known now.
pub type Files = Result<Payload, ConfigError>;

/// Returns the paths and contents of the files of a `clusterTrustBundle` or `podCertificate`
/// source, given its volume and its index.
pub(crate) type CertificateFiles<'a> =
    &'a dyn Fn(&Volume, usize) -> Result<Vec<(String, String)>, ConfigError>;

/// Returns the result for a missing ConfigMap or Secret: no files if it is optional, and an error
/// otherwise.
fn missing_source(kind: &str, name: &str, optional: bool) -> Files {
    if optional {
        Ok(Payload::new())
    } else {
        Err(ConfigError(format!("{kind} \"{name}\" not found")))
    }
}

/// The inputs from which the files of ConfigMap, Secret, downward API and projected volumes are
/// computed.
pub struct Origin<'a> {
    pub pod: &'a Pod,
    pub sources: &'a dyn Sources,
    pub around: Surroundings<'a>,
    pub tokens: &'a BTreeMap<TokenRequest, String>,
}

impl Origin<'_> {
    /// The files of a volume whose content is made by the agent; `None` for every other kind of
    /// volume.
    pub fn files(&self, volume: &Volume) -> Option<Files> {
        let unavailable = |_: &Volume, _| {
            Err(ConfigError(
                "certificates are provided only to running pods".to_owned(),
            ))
        };
        self.files_within(volume, &unavailable, &mut Budget::for_volumes())
    }

    /// Returns a volume's files like [`Self::files`], and charges their size to a budget that
    /// several volumes share.
    pub fn files_within(
        &self,
        volume: &Volume,
        certificates: CertificateFiles<'_>,
        budget: &mut Budget,
    ) -> Option<Files> {
        let files = if let Some(source) = &volume.config_map {
            let optional = source.optional.unwrap_or(false);
            let mode = source.default_mode.unwrap_or(DEFAULT_MODE);
            self.config_map(
                &source.name,
                source.items.as_deref(),
                optional,
                mode,
                budget,
            )
        } else if let Some(source) = &volume.secret {
            let optional = source.optional.unwrap_or(false);
            let mode = source.default_mode.unwrap_or(DEFAULT_MODE);
            let name = source.secret_name.as_deref().unwrap_or_default();
            self.secret(name, source.items.as_deref(), optional, mode, budget)
        } else if let Some(source) = &volume.downward_api {
            self.downward(
                source.items.as_deref(),
                source.default_mode.unwrap_or(DEFAULT_MODE),
                budget,
            )
        } else if let Some(source) = &volume.projected {
            let mode = source.default_mode.unwrap_or(DEFAULT_MODE);
            self.projected(volume, certificates, mode, budget)
        } else {
            return None;
        };
        Some(files.map(|files| self.apply_fs_group(files)))
    }

    /// Returns the merged files of all sources of a projected volume.
    fn projected(
        &self,
        volume: &Volume,
        certificates: CertificateFiles<'_>,
        mode: i32,
        budget: &mut Budget,
    ) -> Result<Payload, ConfigError> {
        let mut all = Payload::new();
        for (index, source) in spec::projections(volume).iter().enumerate() {
            if let Some(part) = &source.config_map {
                let optional = part.optional.unwrap_or(false);
                all.extend(self.config_map(
                    &part.name,
                    part.items.as_deref(),
                    optional,
                    mode,
                    budget,
                )?);
            }
            if let Some(part) = &source.secret {
                let optional = part.optional.unwrap_or(false);
                all.extend(self.secret(
                    &part.name,
                    part.items.as_deref(),
                    optional,
                    mode,
                    budget,
                )?);
            }
            if let Some(part) = &source.downward_api {
                all.extend(self.downward(part.items.as_deref(), mode, budget)?);
            }
            if let Some(part) = &source.service_account_token {
                let token = self.tokens.get(&token_request(part)).ok_or_else(|| {
                    ConfigError(
                        "failed to fetch token: the API server has not issued one yet".to_owned(),
                    )
                })?;
                let mut token = file(token.as_bytes(), mode, budget)?;
                self.restrict_access(&mut token);
                all.insert(part.path.clone(), token);
            }
            if source.cluster_trust_bundle.is_some() || source.pod_certificate.is_some() {
                for (path, text) in certificates(volume, index)? {
                    let mut file = file(text.as_bytes(), mode, budget)?;
                    self.restrict_access(&mut file);
                    all.insert(path, file);
                }
            }
        }
        Ok(all)
    }

    /// Returns the files for the ConfigMap `name`: one for each key, or only those in `items`.
    fn config_map(
        &self,
        name: &str,
        items: Option<&[KeyToPath]>,
        optional: bool,
        mode: i32,
        budget: &mut Budget,
    ) -> Result<Payload, ConfigError> {
        let Some(map) = self.sources.config_map(name) else {
            return missing_source("configmap", name, optional);
        };
        let missing = (!optional).then_some("configmap references non-existent config key");
        select(&config_map_data(&map), items, mode, missing, budget)
    }

    /// Returns the files for the Secret `name`: one for each key, or only those in `items`.
    fn secret(
        &self,
        name: &str,
        items: Option<&[KeyToPath]>,
        optional: bool,
        mode: i32,
        budget: &mut Budget,
    ) -> Result<Payload, ConfigError> {
        let Some(secret) = self.sources.secret(name) else {
            return missing_source("secret", name, optional);
        };
        let missing = (!optional).then_some("references non-existent secret key");
        select(&secret_data(&secret), items, mode, missing, budget)
    }

    /// Returns the downward API files for `items`, each with a pod field or a container resource.
    fn downward(
        &self,
        items: Option<&[DownwardAPIVolumeFile]>,
        mode: i32,
        budget: &mut Budget,
    ) -> Result<Payload, ConfigError> {
        let mut files = Payload::new();
        for item in items.unwrap_or_default() {
            let text = if let Some(reference) = &item.field_ref {
                fields::field(self.pod, &reference.field_path, &self.around)?
            } else if let Some(reference) = &item.resource_field_ref {
                fields::resource(self.pod, None, reference, &self.around)?
            } else {
                continue;
            };
            files.insert(
                item.path.clone(),
                file(text.as_bytes(), item.mode.unwrap_or(mode), budget)?,
            );
        }
        Ok(files)
    }

    /// Sets the mode of a token, a key or a certificate to 0600 if the pod has an fsGroup or a
    /// single `runAsUser`, and makes that user the owner. Otherwise the file keeps the volume's
    /// mode.
    fn restrict_access(&self, file: &mut File) {
        let security = spec::spec(self.pod).security_context.as_ref();
        let group = security.and_then(|security| security.fs_group);
        let user = sole_user(self.pod);
        if user.is_some() || group.is_some() {
            file.mode = 0o600;
        }
        file.user = user.and_then(|user| u32::try_from(user).ok());
    }

    /// Makes the pod's fsGroup, if it has one, the group of all files, and lets it read them.
    fn apply_fs_group(&self, mut files: Payload) -> Payload {
        let security = spec::spec(self.pod).security_context.as_ref();
        let Some(group) = security
            .and_then(|security| security.fs_group)
            .and_then(|group| u32::try_from(group).ok())
        else {
            return files;
        };
        for file in files.values_mut() {
            file.group = Some(group);
            file.mode |= 0o440;
        }
        files
    }
}

/// The user that every container of the pod runs as, if the spec says one and the same for all.
fn sole_user(pod: &Pod) -> Option<i64> {
    let of_pod = spec::spec(pod)
        .security_context
        .as_ref()
        .and_then(|security| security.run_as_user);
    let mut users = spec::all_containers(pod).map(|(container, _)| {
        container
            .security_context
            .as_ref()
            .and_then(|security| security.run_as_user)
            .or(of_pod)
    });
    let first = users.next()??;
    users.all(|user| user == Some(first)).then_some(first)
}

/// Builds a root-owned file entry, and charges its size to the budget.
fn file(data: &[u8], mode: i32, budget: &mut Budget) -> Result<File, ConfigError> {
    /// What a file costs beside its content: its name and its entry.
    const OVERHEAD: usize = 512;
    budget.spend(data.len() + OVERHEAD)?;
    Ok(File {
        data: data.to_vec(),
        mode: u32::try_from(mode & 0o777).unwrap_or(0o644),
        user: None,
        group: None,
    })
}

fn config_map_data(map: &ConfigMap) -> BTreeMap<&str, &[u8]> {
    let text = map
        .data
        .iter()
        .flatten()
        .map(|(key, value)| (key.as_str(), value.as_bytes()));
    let binary = map
        .binary_data
        .iter()
        .flatten()
        .map(|(key, value)| (key.as_str(), value.0.as_slice()));
    text.chain(binary).collect()
}

fn secret_data(secret: &Secret) -> BTreeMap<&str, &[u8]> {
    secret
        .data
        .iter()
        .flatten()
        .map(|(key, value)| (key.as_str(), value.0.as_slice()))
        .collect()
}

/// Returns a file for each key of `data`, or only for `items` if there are any. `missing` is the
/// error text for an absent key; with `None`, such a key is skipped.
fn select(
    data: &BTreeMap<&str, &[u8]>,
    items: Option<&[KeyToPath]>,
    mode: i32,
    missing: Option<&str>,
    budget: &mut Budget,
) -> Result<Payload, ConfigError> {
    let Some(items) = items.filter(|items| !items.is_empty()) else {
        return data
            .iter()
            .map(|(key, value)| Ok(((*key).to_owned(), file(value, mode, budget)?)))
            .collect();
    };
    let mut files = Payload::new();
    for item in items {
        match (data.get(item.key.as_str()), missing) {
            (Some(value), _) => {
                files.insert(
                    item.path.clone(),
                    file(value, item.mode.unwrap_or(mode), budget)?,
                );
            }
            (None, Some(missing)) => return Err(ConfigError(format!("{missing}: {}", item.key))),
            (None, None) => {}
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;

    struct Fixed;

    impl Sources for Fixed {
        fn config_map(&self, name: &str) -> Option<Arc<ConfigMap>> {
            let map = json!({"data": {"a": "1"}, "binaryData": {"b": "Ag=="}});
            (name == "cm").then(|| Arc::new(serde_json::from_value(map).expect("a config map")))
        }

        fn secret(&self, name: &str) -> Option<Arc<Secret>> {
            (name == "s").then(|| {
                Arc::new(serde_json::from_value(json!({"data": {"k": "dg=="}})).expect("a secret"))
            })
        }
    }

    fn files(
        volume: serde_json::Value,
        security: serde_json::Value,
    ) -> Result<BTreeMap<String, (String, u32)>, String> {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "ns", "labels": {"app": "x"}},
            "spec": {"containers": [{"name": "c"}], "securityContext": security}
        }))
        .expect("a pod");
        let volume: Volume = serde_json::from_value(volume).expect("a volume");
        let allocatable = BTreeMap::new();
        let tokens = BTreeMap::from([(
            TokenRequest {
                audience: String::new(),
                expiration_seconds: 3607,
            },
            "jwt".to_owned(),
        )]);
        let around = Surroundings {
            pod_ips: &[],
            host_ips: &[],
            allocatable: &allocatable,
        };
        let origin = Origin {
            pod: &pod,
            sources: &Fixed,
            around,
            tokens: &tokens,
        };
        let files = origin
            .files(&volume)
            .expect("a volume of files")
            .map_err(|error| error.to_string())?;
        let text = |file: File| (String::from_utf8_lossy(&file.data).into_owned(), file.mode);
        Ok(files
            .into_iter()
            .map(|(path, file)| (path, text(file)))
            .collect())
    }

    fn want(files: &[(&str, &str, u32)]) -> Result<BTreeMap<String, (String, u32)>, String> {
        Ok(files
            .iter()
            .map(|(path, data, mode)| ((*path).to_owned(), ((*data).to_owned(), *mode)))
            .collect())
    }

    #[test]
    fn volumes_show_what_their_sources_hold() {
        let table = [
            (
                json!({"name": "v", "configMap": {"name": "cm"}}),
                json!({}),
                want(&[("a", "1", 0o644), ("b", "\u{2}", 0o644)]),
            ),
            (
                json!({"name": "v", "configMap": {"name": "cm", "defaultMode": 256, "items": [{"key": "a", "path": "x/y"}]}}),
                json!({}),
                want(&[("x/y", "1", 0o400)]),
            ),
            (
                json!({"name": "v", "configMap": {"name": "cm", "items": [{"key": "z", "path": "z"}]}}),
                json!({}),
                Err("configmap references non-existent config key: z".to_owned()),
            ),
            (
                json!({"name": "v", "configMap": {"name": "no"}}),
                json!({}),
                Err("configmap \"no\" not found".to_owned()),
            ),
            (
                json!({"name": "v", "secret": {"secretName": "no", "optional": true}}),
                json!({}),
                want(&[]),
            ),
            (
                json!({"name": "v", "secret": {"secretName": "s"}}),
                json!({"fsGroup": 7}),
                want(&[("k", "v", 0o644)]),
            ),
            (
                json!({"name": "v", "downwardAPI": {"items": [{"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]}}),
                json!({}),
                want(&[("labels", "app=\"x\"", 0o644)]),
            ),
            (
                json!({"name": "v", "projected": {"sources": [
                    {"serviceAccountToken": {"path": "token", "expirationSeconds": 3607}},
                    {"configMap": {"name": "cm", "items": [{"key": "a", "path": "ca.crt"}]}},
                    {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": {"fieldPath": "metadata.namespace"}}]}}]}}),
                json!({"runAsUser": 1000}),
                want(&[
                    ("ca.crt", "1", 0o644),
                    ("namespace", "ns", 0o644),
                    ("token", "jwt", 0o600),
                ]),
            ),
        ];
        for (volume, security, want) in table {
            assert_eq!(files(volume.clone(), security), want, "{volume}");
        }
    }

    #[test]
    fn many_items_of_one_large_key_meet_the_limit() {
        let large = vec![0; 1 << 20];
        let item = |number: u32| KeyToPath {
            key: "k".into(),
            path: number.to_string(),
            ..KeyToPath::default()
        };
        let items: Vec<KeyToPath> = (0..30_000).map(item).collect();
        let selected = select(
            &[("k", large.as_slice())].into(),
            Some(&items),
            0o644,
            None,
            &mut Budget::for_volumes(),
        );
        assert!(selected.is_err_and(|error| error.0.ends_with("would be larger than 128 MiB")));
    }
}
