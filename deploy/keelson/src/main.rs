//! `keelson`: makes, stops, shows and explains a cluster on this machine.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod api;
mod arguments;
mod backup;
mod bolt;
mod certs;
mod check;
mod cluster;
mod config;
mod containerd;
mod containers;
mod damaged_store;
mod disks;
mod doctor;
mod down;
mod duplicate;
mod error;
mod explain;
mod families;
mod files;
mod firewall;
mod gateway;
mod health;
mod history;
mod images;
mod incarnation;
mod integrity;
mod join;
mod keys;
mod kubeconfig;
mod layout;
mod loaded_images;
mod logs;
mod loopback;
mod machine;
mod manifests;
mod metrics_ports;
mod mounts;
mod network;
mod networking;
mod node;
mod node_metadata;
mod output;
mod permissions;
mod person;
mod pki;
mod plan;
mod progress;
mod ranges;
mod relocate;
mod remote;
mod restart;
mod rollout;
mod room;
mod runtime_repair;
mod seal;
mod second_family;
mod servers;
mod slot;
mod standing;
mod status;
mod store;
mod superseded;
mod supervisor;
mod surveillance;
mod trace;
mod trial;
mod ui;
mod up;
mod upgrade;
mod volumes;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, CommandFactory, Parser, Subcommand};

use crate::layout::Layout;

#[derive(Parser)]
#[command(name = "keelson", version, about = "Create and operate a Keelson cluster on this machine")]
struct Command {
    #[command(subcommand)]
    action: Action,
}

#[derive(Args)]
struct Root {
    /// Root directory of all of the cluster's files. Each cluster on a machine has its own
    #[arg(long, value_name = "DIR", default_value = "/", env = "KEELSON_ROOT", global = true)]
    root: PathBuf,
}

#[derive(Subcommand)]
enum Action {
    /// Create or start the cluster, and apply changes of its configuration. Safe to run at any time
    Up {
        #[command(flatten)]
        location: Root,
        #[command(flatten)]
        options: up::Options,
    },
    /// Stop the cluster's processes and containers, and keep its data
    Down {
        #[command(flatten)]
        location: Root,
        #[command(flatten)]
        options: down::Options,
    },
    /// Print a kubeconfig for another machine or user
    Kubeconfig {
        #[command(flatten)]
        location: Root,
        #[command(flatten)]
        options: kubeconfig::Options,
    },
    /// Create, list and revoke the tokens with which machines join as workers or servers
    Token {
        #[command(flatten)]
        location: Root,
        #[command(subcommand)]
        action: join::TokenAction,
    },
    /// Join this machine to an existing cluster as a worker or a server; one that has been in it keeps its volumes
    Join {
        #[command(flatten)]
        location: Root,
        #[command(flatten)]
        options: join::Options,
    },
    /// Drain a node, or remove it from the cluster
    Node {
        #[command(flatten)]
        location: Root,
        #[command(subcommand)]
        action: node::Action,
    },
    /// Show processes, store members, API servers and nodes. Exits with an error if something is wrong
    Status {
        #[command(flatten)]
        location: Root,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: output::Format,
    },
    /// Print the logs of this machine's components
    Logs {
        #[command(flatten)]
        location: Root,
        #[command(flatten)]
        options: logs::Options,
    },
    /// Restart a component and wait until it is ready. Pods keep running
    Restart {
        #[command(flatten)]
        location: Root,
        /// A process as `keelson status` names it, or all of a kind, such as nodeagent
        component: String,
    },
    /// Show the settings that are in force, and where each comes from
    Config {
        #[command(flatten)]
        location: Root,
    },
    /// Check whether this machine can run a node: cgroups, kernel modules, containerd, ports, disk, clock and address ranges
    Doctor {
        #[command(flatten)]
        location: Root,
    },
    /// Evaluate this machine and its cluster against the CIS Kubernetes Benchmark
    Check {
        #[command(flatten)]
        location: Root,
        #[command(flatten)]
        options: check::Options,
    },
    /// Follow an object's trouble to its cause and say what to do; without an object, list all that is wrong
    Why {
        #[command(flatten)]
        remote: remote::Options,
        #[command(flatten)]
        options: explain::why::Options,
    },
    /// Say what a drain, the loss of a node, a deletion or an apply would lead to, and change nothing. Exits with an error if
    /// something would be stuck
    Plan {
        #[command(flatten)]
        remote: remote::Options,
        #[command(subcommand)]
        action: explain::plan::Action,
    },
    /// Write one archive for a bug report: versions, status, configuration, logs and `keelson why`, without Secrets or keys
    Support {
        #[command(flatten)]
        remote: remote::Options,
        /// The archive, which must not exist yet [default: keelson-support-TIME.tar.gz]
        file: Option<PathBuf>,
    },
    /// Show the trace of an object as a timeline: from the request through the store, the controllers and the scheduler
    /// to running containers
    Trace {
        #[command(flatten)]
        remote: remote::Options,
        /// KIND/NAME, such as deployment/test-nginx
        object: String,
    },
    /// Show who changed an object and how, also after it was deleted; or all that people and tools have changed lately
    History(history::Options),
    /// Run a command such as kubectl, k9s or helm against the cluster as it was, read-only
    At(history::AtOptions),
    /// Create a deleted object again from the history; a namespace with what was in it
    Undelete(history::UndeleteOptions),
    /// Set an object back to one of its earlier revisions
    Revert(history::RevertOptions),
    /// Open a read-only web page on localhost: nodes, workloads, causes, traces, history and logs
    Ui(ui::Options),
    /// Show when certificates expire, renew or revoke them, or rotate the CA
    Certs {
        #[command(flatten)]
        location: Root,
        #[command(subcommand)]
        action: Option<certs::Action>,
    },
    /// Show, turn on and rotate the keys that encrypt Secrets at rest and that sign service account tokens
    Keys {
        #[command(flatten)]
        location: Root,
        #[command(subcommand)]
        action: Option<keys::Action>,
    },
    /// Back up the store, the CA, keys and configuration to one file, once or on a schedule
    Backup {
        #[command(flatten)]
        location: Root,
        #[command(flatten)]
        options: backup::Options,
    },
    /// Restore a cluster from a backup on this machine, and start it
    Restore {
        #[command(flatten)]
        location: Root,
        #[command(flatten)]
        options: backup::RestoreOptions,
    },
    /// Load images from files, for nodes that reach no registry
    Images {
        #[command(flatten)]
        location: Root,
        #[command(subcommand)]
        action: images::Action,
    },
    /// Restart this machine's components with the installed binaries, one at a time. Pods keep running
    Upgrade {
        #[command(flatten)]
        location: Root,
        /// Roll back to the binaries from before the last upgrade, until the next `keelson upgrade`
        #[arg(long)]
        back: bool,
        /// Directory of the component binaries [default: the directory of keelson]
        #[arg(long, value_name = "DIR", conflicts_with = "back")]
        binaries: Option<PathBuf>,
    },
    /// What the systemd unit runs
    #[command(hide = true)]
    Boot {
        #[command(flatten)]
        location: Root,
    },
    /// Manage the Raft store: members, snapshots, maintenance and recovery
    Store {
        #[command(flatten)]
        location: Root,
        #[command(flatten)]
        endpoints: store::Endpoints,
        #[command(subcommand)]
        action: store::Action,
    },
    /// Print a shell completion script
    #[command(hide = true)]
    Completions { shell: clap_complete::Shell },
    /// Run the supervisor in the foreground (`up` starts it in the background)
    #[command(hide = true)]
    Supervise {
        #[command(flatten)]
        location: Root,
    },
}

fn main() -> ExitCode {
    let command = match config::with_configured_flags(Command::command(), std::env::args_os().collect()) {
        Ok(arguments) => Command::parse_from(arguments),
        Err(error) => {
            output::error(&error);
            return ExitCode::FAILURE;
        }
    };
    // Snapshots, backups and keys are private from their first byte. A file that others may read gets its mode explicitly.
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            output::error(&error::Error::tried("start", error));
            return ExitCode::FAILURE;
        }
    };
    match runtime.block_on(act(command.action)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            output::error(&error);
            ExitCode::FAILURE
        }
    }
}

async fn act(action: Action) -> error::Result<()> {
    let layout = |location: Root| match std::path::absolute(&location.root) {
        Ok(root) => Ok(Layout::new(root)),
        Err(error) => Err(error::Error::file("use", &location.root, error)),
    };
    match action {
        Action::Up { location, options } => {
            let layout = layout(location)?;
            upgrade::hand_over(&layout, std::env::args_os().skip(1))?;
            up::up(&layout, options).await
        }
        Action::Down { location, options } => down::down(&layout(location)?, &options).await,
        Action::Node { location, action } => node::act(&layout(location)?, action).await,
        Action::Kubeconfig { location, options } => kubeconfig::print(&layout(location)?, &options),
        Action::Token { location, action } => join::act(&layout(location)?, action).await,
        Action::Join { location, options } => {
            let layout = layout(location)?;
            doctor::preflight(&layout)?;
            join::join(&layout, options).await
        }
        Action::Status { location, output } => status::status(&layout(location)?, output).await,
        Action::Logs { location, options } => logs::logs(&layout(location)?, &options).await,
        Action::Restart { location, component } => restart::restart(&layout(location)?, &component).await,
        Action::Config { location } => config::show(&layout(location)?),
        Action::Doctor { location } => doctor::doctor(&layout(location)?, &up::binaries(None)?),
        Action::Check { location, options } => check::check(&layout(location)?, &options).await,
        Action::Why { remote, options } => standing::explain(&remote, explain::why::why(&remote, &options).await),
        Action::Plan { remote, action } => explain::plan::plan(&remote, action).await,
        Action::Support { remote, file } => explain::support::support(&remote, file).await,
        Action::Trace { remote, object } => trace::trace(&remote, &object).await,
        Action::History(options) => history::history(&options).await,
        Action::At(options) => history::at(&options).await,
        Action::Undelete(options) => history::undelete(&options).await,
        Action::Revert(options) => history::revert(&options).await,
        Action::Ui(options) => ui::ui(&options).await,
        Action::Store { location, endpoints, action } => store::act(&layout(location)?, endpoints, action).await,
        Action::Certs { location, action } => certs::act(&layout(location)?, action).await,
        Action::Keys { location, action } => keys::act(&layout(location)?, action).await,
        Action::Backup { location, options } => backup::backup(&layout(location)?, options).await,
        Action::Restore { location, options } => {
            let layout = layout(location)?;
            backup::restore(&layout, &options).await?;
            up::up(&layout, up::Options::of_programs(None)).await
        }
        Action::Images { location, action } => images::act(&layout(location)?, &action).await,
        Action::Upgrade { location, back, binaries } => {
            let layout = layout(location)?;
            upgrade::turn(&layout, back).await?;
            up::up(&layout, up::Options::of_programs(binaries)).await
        }
        Action::Boot { location } => {
            let layout = layout(location)?;
            supervisor::boot(&layout, upgrade::returned_to(&layout))
        }
        Action::Completions { shell } => {
            let (mut command, mut text) = (Command::command(), Vec::new());
            clap_complete::generate(shell, &mut command, "keelson", &mut text);
            output::show(&String::from_utf8_lossy(&text))
        }
        Action::Supervise { location } => {
            let telemetry = keelson_process::TelemetryOptions::default();
            let _telemetry = keelson_process::telemetry::start("supervisor", &telemetry)
                .map_err(|error| error::Error::tried("start logging", error))?;
            let layout = layout(location)?;
            duplicate::refuse(&layout)?;
            supervisor::run(layout, machine::facts(), join::serve, superseded::stay_stopped).await
        }
    }
}
