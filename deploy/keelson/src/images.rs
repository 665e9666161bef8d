//! `keelson images`: images for nodes that reach no registry.

use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use k8s_openapi::api::core::v1::Node;
use keelson_cli::images::{self as pushed, Api};
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::{host, plan, processes};
use keelson_remote::{Options, Remote};
use keelson_supervisor::runtime::images::{load_durably, note_loaded, remove, whole_name};
use keelson_supervisor::runtime::{self, loaded_images};
use keelson_terminal::{Error, Result, in_time, output, say};
use keelson_volumes::storage::damage;

/// A loaded image can be removed without an API server, so the command does not wait long for one.
const API_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Subcommand)]
pub enum Action {
    #[command(flatten)]
    Pushed(pushed::Action),
    /// Import images on every node of this machine. Archives in /var/lib/keelson/images are loaded
    /// when a node starts
    Load {
        /// An archive of `docker save`, or an OCI layout: a directory or a tar, also compressed by
        /// gzip or zstd
        #[arg(value_name = "FILE", required = true)]
        archives: Vec<PathBuf>,
    },
    /// Give every node of this machine an empty containerd. Containers restart, loaded images are
    /// kept, and the others are pulled again
    Reset,
}

/// `given` has the flags as they were typed, and `remote` the same with this machine's kubeconfig
/// where that is meant.
pub async fn act(
    layout: Option<Layout>,
    given: &Options,
    remote: &Options,
    action: &Action,
) -> Result<()> {
    let is_remote = [&given.namespace, &given.context, &given.as_user]
        .iter()
        .any(|flag| flag.is_some())
        || given.kubeconfig.is_some();
    match (action, &layout.filter(|_| !is_remote)) {
        (Action::Pushed(pushed::Action::Remove { name }), Some(layout))
            if host::need_root().is_ok() && layout.cluster_file().exists() =>
        {
            if remove_pushed(remote, name).await {
                Ok(())
            } else {
                remove_loaded(layout, name)
            }
        }
        (Action::Pushed(action), _) => pushed::images(remote, action).await,
        (Action::Load { archives }, Some(layout)) => load(layout, archives),
        (Action::Reset, Some(layout)) => reset(layout).await,
        (_, None) => Err(Error::new(
            "this command acts on the nodes of this machine, for all namespaces",
        )
        .hint(
            "leave out --namespace, --kubeconfig, --context and --as, or use `keelson images push`",
        )),
    }
}

fn own_cluster(layout: &Layout) -> Result<Cluster> {
    host::need_root()?;
    let cluster = Cluster::demand(layout)?;
    cluster.refuse_witness("it runs no pods; type the command on a node")?;
    Ok(cluster)
}

fn require_running(layout: &Layout, node: &str) -> Result<()> {
    if UnixStream::connect(layout.containerd_socket(node)).is_ok() {
        return Ok(());
    }
    runtime::obstacle(layout, node).map_or(Ok(()), Err)?;
    Err(Error::new(format!("{node} does not run")).hint(format!(
        "type `keelson up`, which also loads the archives in {}",
        layout.images().display()
    )))
}

fn load(layout: &Layout, archives: &[PathBuf]) -> Result<()> {
    for node in own_cluster(layout)?.node_names() {
        require_running(layout, &node)?;
        for archive in archives {
            say!(
                "{node}: {}",
                load_durably(layout, &node, archive)?.join(", ")
            );
        }
        loaded_images::drop_loss_note(layout, &node)?;
    }
    Ok(())
}

/// Returns whether the name was that of a pushed image. A worker has no kubeconfig with which to
/// ask.
async fn remove_pushed(options: &Options, name: &str) -> bool {
    let Ok(remote) = Remote::connect(options).await else {
        return false;
    };
    let api = Api {
        remote: &remote,
        namespace: "",
    };
    let removed = in_time(
        "ask for a pushed image of that name",
        API_TIMEOUT,
        pushed::remove(&api, name),
    )
    .await;
    removed
        .inspect_err(|error| output::warn(format_args!("Warning: {error}")))
        .unwrap_or(false)
}

fn remove_loaded(layout: &Layout, name: &str) -> Result<()> {
    let whole = whole_name(name);
    for node in own_cluster(layout)?.node_names() {
        require_running(layout, &node)?;
        let was_there = remove(&layout.containerd_socket(&node), &whole)
            .map_err(|error| Error::tried(format!("remove {name}"), error))?;
        loaded_images::drop_salvage(layout, &node, &whole)?;
        note_loaded(layout, &node)?;
        say!(
            "{node}: {}",
            if was_there {
                "removed"
            } else {
                "has no such image"
            }
        );
    }
    Ok(())
}

async fn reset(layout: &Layout) -> Result<()> {
    let cluster = own_cluster(layout)?;
    for node in cluster.node_names() {
        // If containerd cannot tell either, `keelson status` reports the loss.
        if loaded_images::read(layout, &node).is_none()
            && UnixStream::connect(layout.containerd_socket(&node)).is_ok()
        {
            let _ = note_loaded(layout, &node);
        }
        runtime::request(layout, &node, "`keelson images reset` asked for it")?;
        let processes = plan::processes(&cluster, layout, &host::facts());
        for process in processes
            .iter()
            .filter(|process| process.is("containerd") && process.owner() == node)
        {
            processes::end_process(layout, process).await;
        }
        say!("{node}: containerd is reset as it starts again");
    }
    Ok(())
}

/// For `keelson status`: what a reset of containerd has lost on this machine, and what keeps
/// containerd from starting.
pub fn problems(layout: &Layout, cluster: &Cluster) -> Vec<String> {
    let mut problems: Vec<String> = cluster
        .node_names()
        .iter()
        .flat_map(|node| loaded_images::problems(layout, node))
        .collect();
    problems.extend(runtime::problems(layout, cluster));
    problems
}

/// For `keelson status`: what the nodes' agents report of images and volumes.
pub fn damage_of_nodes<'a>(nodes: impl Iterator<Item = &'a Node>) -> Vec<String> {
    let mut problems = Vec::new();
    for node in nodes {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let conditions = node
            .status
            .iter()
            .flat_map(|status| status.conditions.iter().flatten());
        for condition in conditions.filter(|condition| condition.status == "True") {
            let known = damage::CONDITIONS
                .iter()
                .find(|(kind, _)| *kind == condition.type_);
            let message = condition.message.as_deref().unwrap_or_default();
            problems.extend(known.map(|(_, next)| format!("node {name}: {message}; {next}")));
        }
    }
    problems
}
