//! `keelson images`: images for nodes that reach no registry.

use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use clap::Subcommand;
use k8s_openapi::api::core::v1::Node;
use keelson_cli::{Error, Result, say};
use keelson_objects::storage::damage;
use keelson_supervisor::cluster::{Cluster, Layout};
use keelson_supervisor::runtime::images::{load_durably, note_loaded, remove, whole_name};
use keelson_supervisor::runtime::{self, loaded_images};
use keelson_supervisor::{machine, plan, processes};

#[derive(Subcommand)]
pub enum Action {
    /// Import images on every node of this machine. Archives in /var/lib/keelson/images are loaded when a node starts
    Load {
        /// An archive of `docker save`, or an OCI layout: a directory or a tar, also compressed by gzip or zstd
        #[arg(value_name = "FILE", required = true)]
        archives: Vec<PathBuf>,
    },
    /// Remove an image from every node of this machine. Its files go when no container has them any more
    Remove { name: String },
    /// Give every node of this machine an empty containerd. Containers restart, loaded images are kept, and the others are pulled again
    Reset,
}

pub async fn act(layout: &Layout, action: &Action) -> Result<()> {
    machine::need_root()?;
    let cluster = Cluster::demand(layout)?;
    cluster.refuse_witness("it runs no pods; type the command on a node")?;
    for node in cluster.node_names() {
        let socket = layout.containerd_socket(&node);
        if !matches!(action, Action::Reset) && UnixStream::connect(&socket).is_err() {
            runtime::obstacle(layout, &node).map_or(Ok(()), Err)?;
            return Err(Error::new(format!("{node} does not run"))
                .hint(format!("type `keelson up`, which also loads the archives in {}", layout.images().display())));
        }
        match action {
            Action::Load { archives } => {
                for archive in archives {
                    let names = load_durably(layout, &node, archive)?;
                    say!("{node}: {}", names.join(", "));
                }
                loaded_images::drop_loss_note(layout, &node)?;
            }
            Action::Remove { name } => {
                let whole = whole_name(name);
                let was_there =
                    remove(&socket, &whole).map_err(|error| Error::tried(format!("remove {name}"), error))?;
                loaded_images::drop_salvage(layout, &node, &whole)?;
                note_loaded(layout, &node)?;
                say!("{node}: {}", if was_there { "removed" } else { "has no such image" });
            }
            Action::Reset => {
                // If containerd cannot tell either, `keelson status` reports the loss.
                if loaded_images::read(layout, &node).is_none() && UnixStream::connect(&socket).is_ok() {
                    let _ = note_loaded(layout, &node);
                }
                runtime::request(layout, &node, "`keelson images reset` asked for it")?;
                let processes = plan::processes(&cluster, layout, &machine::facts());
                for process in processes.iter().filter(|process| process.is("containerd") && process.owner() == node) {
                    processes::end_process(layout, process).await;
                }
                say!("{node}: containerd is reset as it starts again");
            }
        }
    }
    Ok(())
}

/// For `keelson status`: what the nodes' agents report of images and volumes, and what a reset has lost on this machine.
pub fn problems<'a>(layout: &Layout, cluster: &Cluster, nodes: impl Iterator<Item = &'a Node>) -> Vec<String> {
    let mut problems: Vec<String> =
        cluster.node_names().iter().flat_map(|node| loaded_images::problems(layout, node)).collect();
    problems.extend(runtime::problems(layout, cluster));
    for node in nodes {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
        for condition in conditions.filter(|condition| condition.status == "True") {
            let known = damage::CONDITIONS.iter().find(|(kind, _)| *kind == condition.type_);
            let message = condition.message.as_deref().unwrap_or_default();
            problems.extend(known.map(|(_, next)| format!("node {name}: {message}; {next}")));
        }
    }
    problems
}
