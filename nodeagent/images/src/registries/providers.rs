//! Credential plugins: binaries that give the node short-lived passwords for a cloud's registry
//! (KEP-2133).

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use keelson_formats::durations;
use keelson_process::BoxError;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Mutex;

use super::{RegistryAuth, pull_secrets};

const TIMEOUT: Duration = Duration::from_secs(60);
const MAX_RESPONSE_LENGTH: u64 = 1 << 20;

/// A CredentialProviderConfig. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Providers {
    directory: PathBuf,
    all: Arc<[Provider]>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Provider {
    name: String,
    api_version: String,
    match_images: Vec<String>,
    default_cache_duration: String,
    args: Option<Vec<String>>,
    env: Option<Vec<Variable>>,
    /// The provider's cached responses, keyed by their scope: a repository, a registry, or (empty)
    /// everything.
    #[serde(skip)]
    responses: Mutex<HashMap<String, Reply>>,
}

#[derive(Debug, Deserialize)]
struct Variable {
    name: String,
    value: String,
}

#[derive(Debug)]
struct Reply {
    auth: Value,
    since: Instant,
    life: Duration,
}

impl Providers {
    /// The binaries that `file` names lie in `directory`.
    pub fn read(file: &Path, directory: &Path) -> Result<Providers, BoxError> {
        #[derive(Deserialize)]
        struct File {
            providers: Option<Vec<Provider>>,
        }
        let file: File =
            keelson_formats::yaml::from_slice(&std::fs::read(file)?, &Default::default())?;
        let all = file.providers.ok_or("it names no providers")?;
        for provider in &all {
            durations::parse(&provider.default_cache_duration)?;
            if provider.name.contains('/') || !directory.join(&provider.name).is_file() {
                let (name, directory) = (&provider.name, directory.display());
                return Err(format!(
                    "there is no binary {name:?} in {directory} (--image-credential-provider-bin-dir)"
                )
                .into());
            }
        }
        Ok(Providers {
            directory: directory.to_owned(),
            all: all.into(),
        })
    }

    /// For `host/path`. A plugin that fails gives none: the image may be public.
    pub async fn credentials(&self, repository: &str) -> Vec<RegistryAuth> {
        let mut credentials = Vec::new();
        for provider in self.all.iter() {
            if !provider
                .match_images
                .iter()
                .any(|pattern| pull_secrets::fits(pattern, repository))
            {
                continue;
            }
            match provider.auth(&self.directory, repository).await {
                Ok(auth) => credentials.extend(pull_secrets::of_plugin(auth, repository)),
                Err(error) => {
                    tracing::warn!(plugin = provider.name, repository, %error, "a credential plugin failed")
                }
            }
        }
        credentials
    }
}

impl Provider {
    async fn auth(&self, directory: &Path, repository: &str) -> Result<Value, BoxError> {
        // Held while the binary runs: pods that come together ask once.
        let mut responses = self.responses.lock().await;
        responses.retain(|_, response| response.since.elapsed() < response.life);
        let registry = repository.split('/').next().unwrap_or_default();
        if let Some(response) = [repository, registry, ""]
            .into_iter()
            .find_map(|key| responses.get(key))
        {
            return Ok(response.auth.clone());
        }
        let said = tokio::time::timeout(TIMEOUT, self.run(directory, repository)).await??;
        let key = match said["cacheKeyType"].as_str() {
            Some("Image") => repository,
            Some("Registry") => registry,
            Some("Global") => "",
            _ => {
                return Err("its response has no cacheKeyType of Image, Registry or Global".into());
            }
        };
        let life = durations::parse(
            said["cacheDuration"]
                .as_str()
                .unwrap_or(&self.default_cache_duration),
        )?;
        responses.insert(
            key.to_owned(),
            Reply {
                auth: said["auth"].clone(),
                since: Instant::now(),
                life,
            },
        );
        Ok(said["auth"].clone())
    }

    async fn run(&self, directory: &Path, repository: &str) -> Result<Value, BoxError> {
        let mut child = tokio::process::Command::new(directory.join(&self.name))
            .args(self.args.iter().flatten())
            .envs(
                self.env
                    .iter()
                    .flatten()
                    .map(|variable| (&variable.name, &variable.value)),
            )
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let (mut input, output) = child
            .stdin
            .take()
            .zip(child.stdout.take())
            .ok_or("its streams were not piped")?;
        let request = json!({"apiVersion": self.api_version, "kind": "CredentialProviderRequest", "image": repository});
        // A plugin with one response for all need not read it.
        let _ = input.write_all(format!("{request}\n").as_bytes()).await;
        drop(input);
        let mut response = Vec::new();
        output
            .take(MAX_RESPONSE_LENGTH)
            .read_to_end(&mut response)
            .await?;
        match child.wait().await? {
            status if status.success() => Ok(serde_json::from_slice(&response)?),
            status => Err(status.to_string().into()),
        }
    }
}
