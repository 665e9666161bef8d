//! The node's settings for registries.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::registries::RegistryAuth;
use crate::registries::providers::Providers;
use crate::registries::pull_secrets;

/// Where images come from.
#[derive(Clone, Debug, Default)]
pub struct Registries {
    /// Registry host (`docker.io`) to mirrors (`host[:port]`), asked in order before the registry
    /// itself.
    pub mirrors: BTreeMap<String, Vec<String>>,
    /// Hosts spoken to in plain http. On loopback both are tried, unless `config_dirs` decide.
    pub insecure: Vec<String>,
    /// Directories with a `HOST/hosts.toml` for each registry that needs one, as containerd has
    /// them.
    pub config_dirs: Vec<PathBuf>,
    /// Docker's `config.json`s with the node's own credentials.
    pub config_files: Vec<PathBuf>,
    pub providers: Providers,
}

impl Registries {
    /// The node's own credentials for `host/path`.
    #[keelson_process::boxed]
    pub async fn credentials(&self, repository: &str) -> Vec<RegistryAuth> {
        [
            pull_secrets::of_files(&self.config_files, repository),
            self.providers.credentials(repository).await,
        ]
        .concat()
    }
}
