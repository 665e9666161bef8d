//! The flags that all commands share which work from a kubeconfig, and which files they come to.

use std::path::{Path, PathBuf};

use clap::Args;
use keelson_terminal::output::Format;
use keelson_terminal::{Error, Result};

#[derive(Args, Clone, Default)]
#[group(id = "remote")]
pub struct Options {
    /// Namespace [default: that of the kubeconfig's context, or default]
    #[arg(short, long, global = true)]
    pub namespace: Option<String>,

    /// Output format
    #[arg(short, long, value_enum, default_value_t, global = true)]
    pub output: Format,

    /// Kubeconfig to use [default: the files in KUBECONFIG; for root, the cluster of this machine;
    /// ~/.kube/config]
    #[arg(long, value_name = "FILE", global = true)]
    pub kubeconfig: Option<PathBuf>,

    /// Context of the kubeconfig [default: its current context]
    #[arg(long, value_name = "NAME", global = true)]
    pub context: Option<String>,

    /// User to impersonate
    #[arg(long = "as", value_name = "USER", global = true)]
    pub as_user: Option<String>,

    /// Group to impersonate; may be given again
    #[arg(
        long = "as-group",
        value_name = "GROUP",
        requires = "as_user",
        global = true
    )]
    pub as_groups: Vec<String>,
}

impl Options {
    /// Whether the user has chosen a kubeconfig, so that a cluster on this machine is not meant.
    pub fn names_a_cluster(&self) -> bool {
        // `kubectl keelson` speaks with the cluster that kubectl does.
        let is_plugin = std::env::args_os()
            .next()
            .is_some_and(|binary| Path::new(&binary).ends_with("kubectl-keelson"));
        is_plugin
            || self.kubeconfig.is_some()
            || self.context.is_some()
            || variable("KUBECONFIG").is_some()
    }

    /// The files to merge; the first has precedence.
    pub fn kubeconfigs(&self) -> Result<Vec<PathBuf>> {
        if let Some(file) = &self.kubeconfig {
            return Ok(vec![file.clone()]);
        }
        let named = match variable("KUBECONFIG") {
            Some(list) => std::env::split_paths(&list).collect(),
            None => Vec::from_iter(std::env::home_dir().map(|home| home.join(".kube/config"))),
        };
        // As for kubectl, a file of the list may be missing.
        let found: Vec<PathBuf> = named
            .iter()
            .filter(|file| file.try_exists().unwrap_or(true))
            .cloned()
            .collect();
        if found.is_empty() {
            let tried: Vec<String> = named
                .iter()
                .map(|file| file.display().to_string())
                .collect();
            return Err(Error::new(format!("there is no kubeconfig at {}", tried.join(" or ")))
                .hint("give --kubeconfig or set KUBECONFIG; `keelson kubeconfig` on a server prints one"));
        }
        Ok(found)
    }
}

/// An empty one counts as not set.
pub fn variable(name: &str) -> Option<std::ffi::OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}
