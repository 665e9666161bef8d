//! The flags that all commands share which work from a kubeconfig, and which files they come to.

use std::path::{Path, PathBuf};

use clap::Args;

use crate::error::{Error, Result};
use crate::layout::Layout;
use crate::output::Format;

#[derive(Args, Clone, Default)]
#[group(id = "remote")]
pub struct Options {
    /// Namespace [default: that of the kubeconfig's context, or default]
    #[arg(short, long, global = true)]
    pub namespace: Option<String>,

    /// Output format
    #[arg(short, long, value_enum, default_value_t, global = true)]
    pub output: Format,

    /// Kubeconfig to use [default: the files in KUBECONFIG; for root, the cluster of this machine; ~/.kube/config]
    #[arg(long, value_name = "FILE", global = true)]
    pub kubeconfig: Option<PathBuf>,

    /// Context of the kubeconfig [default: its current context]
    #[arg(long, value_name = "NAME", global = true)]
    pub context: Option<String>,

    /// User to impersonate
    #[arg(long = "as", value_name = "USER", global = true)]
    pub as_user: Option<String>,

    /// Group to impersonate; may be given again
    #[arg(long = "as-group", value_name = "GROUP", requires = "as_user", global = true)]
    pub as_groups: Vec<String>,

    /// Use the cluster whose files are below this directory, as its administrator [default: KEELSON_ROOT, or /]
    #[arg(long, value_name = "DIR", global = true, conflicts_with = "kubeconfig")]
    pub root: Option<PathBuf>,
}

impl Options {
    /// Where a cluster on this machine would be.
    pub fn layout(&self) -> Option<Layout> {
        let root =
            self.root.clone().or_else(|| variable("KEELSON_ROOT").map(PathBuf::from)).unwrap_or_else(|| "/".into());
        std::path::absolute(root).ok().map(Layout::new)
    }

    /// The cluster on this machine, if that is the one which is meant and its files can be read.
    pub fn machine(&self) -> Option<Layout> {
        let layout = self.layout()?;
        if self.root.is_some() {
            return Some(layout).filter(|_| self.as_user.is_none());
        }
        // `kubectl keelson` speaks with the cluster that kubectl does.
        let is_plugin =
            std::env::args_os().next().is_some_and(|program| Path::new(&program).ends_with("kubectl-keelson"));
        let names_other = self.kubeconfig.is_some() || self.context.is_some() || variable("KUBECONFIG").is_some();
        let is_readable = std::fs::File::open(layout.pki_file("ca", "crt")).is_ok() && nix::unistd::geteuid().is_root();
        Some(layout).filter(|_| is_readable && !is_plugin && !names_other && self.as_user.is_none())
    }

    /// The files to merge; the first has precedence.
    pub fn kubeconfigs(&self) -> Result<Vec<PathBuf>> {
        if let Some(file) = &self.kubeconfig {
            return Ok(vec![file.clone()]);
        }
        let as_oneself = Options { as_user: None, ..self.clone() };
        let admin = as_oneself.machine().map(|layout| layout.kubeconfig("admin"));
        if let Some(admin) = admin.filter(|admin| self.root.is_some() || admin.exists()) {
            return Ok(vec![admin]);
        }
        let named = match variable("KUBECONFIG") {
            Some(list) => std::env::split_paths(&list).collect(),
            None => Vec::from_iter(std::env::home_dir().map(|home| home.join(".kube/config"))),
        };
        // As for kubectl, a file of the list may be missing.
        let found: Vec<PathBuf> = named.iter().filter(|file| file.try_exists().unwrap_or(true)).cloned().collect();
        if found.is_empty() {
            let tried: Vec<String> = named.iter().map(|file| file.display().to_string()).collect();
            return Err(Error::new(format!("there is no kubeconfig at {}", tried.join(" or ")))
                .hint("give --kubeconfig or set KUBECONFIG; `keelson kubeconfig` on a server prints one"));
        }
        Ok(found)
    }
}

fn variable(name: &str) -> Option<std::ffi::OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}
