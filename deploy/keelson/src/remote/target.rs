//! Which cluster a command with a kubeconfig means. For root, that is by default the one on this
//! machine.

use std::path::PathBuf;

use clap::Args;
use keelson_machine::cluster::Layout;
use keelson_remote::{Options, variable};

#[derive(Args)]
pub struct Target {
    #[command(flatten)]
    pub given: Options,
    /// Use the cluster whose files are below this directory, as its administrator [default:
    /// KEELSON_ROOT, or /]
    #[arg(long, value_name = "DIR", global = true, conflicts_with = "kubeconfig")]
    root: Option<PathBuf>,
}

impl Target {
    /// Where a cluster on this machine would be.
    pub fn layout(&self) -> Option<Layout> {
        let root = self
            .root
            .clone()
            .or_else(|| variable("KEELSON_ROOT").map(PathBuf::from))
            .unwrap_or_else(|| "/".into());
        std::path::absolute(root).ok().map(Layout::new)
    }

    /// The cluster on this machine, if that is the one which is meant and its files can be read.
    pub fn machine(&self) -> Option<Layout> {
        let layout = self.layout()?;
        let is_readable = std::fs::File::open(layout.pki_file("ca", "crt")).is_ok()
            && nix::unistd::geteuid().is_root();
        (self.root.is_some() || is_readable && !self.given.names_a_cluster()).then_some(layout)
    }

    /// The flags, with the administrator's kubeconfig where this machine's cluster is meant.
    pub fn remote(&self) -> Options {
        let admin = self.machine().map(|layout| layout.kubeconfig("admin"));
        let admin = admin.filter(|admin| self.root.is_some() || admin.exists());
        Options {
            kubeconfig: self.given.kubeconfig.clone().or(admin),
            ..self.given.clone()
        }
    }
}
