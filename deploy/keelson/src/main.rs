//! `keelson`: makes, stops, shows and explains a cluster on this machine.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod api;
mod backup;
mod certs;
mod check;
mod cluster;
mod containerd;
mod down;
mod error;
mod files;
mod firewall;
mod flags;
mod images;
mod join;
mod keys;
mod kubeconfig;
mod layout;
mod lookout;
mod machine;
mod network;
mod node;
mod output;
mod permissions;
mod person;
mod pki;
mod plan;
mod progress;
mod room;
mod seal;
mod servers;
mod slot;
mod standing;
mod status;
mod store;
mod supervisor;
mod trace;
mod up;
mod upgrade;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, CommandFactory, Parser, Subcommand};

use crate::layout::Layout;

#[derive(Parser)]
#[command(name = "keelson", version, about = "Makes, stops, shows and explains a Keelson cluster on this machine")]
struct Command {
    #[command(subcommand)]
    action: Action,
}

#[derive(Args)]
struct Place {
    /// Directory below which all of the cluster's files lie; several clusters live side by side in different ones
    #[arg(long, value_name = "DIR", default_value = "/", env = "KEELSON_ROOT", global = true)]
    root: PathBuf,
}

#[derive(Subcommand)]
enum Action {
    /// Start the cluster; the first time, make it. Can be run again at any time: it takes up what is there
    Up {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        options: up::Options,
    },
    /// Stop the cluster's processes and containers, and keep its data
    Down {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        options: down::Options,
    },
    /// Print a kubeconfig for another machine, or for somebody else
    Kubeconfig {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        options: kubeconfig::Options,
    },
    /// Make tokens, by which other machines join the cluster as workers or servers
    Token {
        #[command(flatten)]
        place: Place,
        #[command(subcommand)]
        action: join::TokenAction,
    },
    /// Make this machine a worker or a server of a cluster that is elsewhere
    Join {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        options: join::Options,
    },
    /// Take a machine out of the cluster
    Node {
        #[command(flatten)]
        place: Place,
        #[command(subcommand)]
        action: node::Action,
    },
    /// Show processes, store members, nodes and versions
    Status {
        #[command(flatten)]
        place: Place,
    },
    /// Evaluate this machine and its cluster against the CIS Kubernetes Benchmark
    Check {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        options: check::Options,
    },
    /// Draw the timeline of what made an object: from the request through the store, the controllers and the scheduler
    /// to running containers
    Trace {
        #[command(flatten)]
        place: Place,
        /// KIND/NAME, such as deployment/test-nginx
        object: String,
        /// Namespace of the object
        #[arg(short, long, default_value = "default")]
        namespace: String,
    },
    /// Show which certificate ends when; renew them, or change the CA
    Certs {
        #[command(flatten)]
        place: Place,
        #[command(subcommand)]
        action: Option<certs::Action>,
    },
    /// Show, turn on and rotate the keys that encrypt Secrets at rest and that sign service account tokens
    Keys {
        #[command(flatten)]
        place: Place,
        #[command(subcommand)]
        action: Option<keys::Action>,
    },
    /// Save the store, the CA, keys and configuration in one file, once or again and again
    Backup {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        options: backup::Options,
    },
    /// Make the cluster of a backup on this machine, and start it
    Restore {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        options: backup::RestoreOptions,
    },
    /// Load images from files, for nodes that reach no registry
    Images {
        #[command(flatten)]
        place: Place,
        #[command(subcommand)]
        action: images::Action,
    },
    /// Replace this machine's processes by the programs that are installed now, one after the other, while pods go on
    Upgrade {
        #[command(flatten)]
        place: Place,
        /// Return to the programs from before the last upgrade, and stay with them
        #[arg(long)]
        back: bool,
        /// Directory of the component binaries [default: where keelson itself lies]
        #[arg(long, value_name = "DIR", conflicts_with = "back")]
        binaries: Option<PathBuf>,
    },
    /// What the systemd unit runs
    #[command(hide = true)]
    Boot {
        #[command(flatten)]
        place: Place,
    },
    /// Look after the Raft store: members, backups, recovery
    Store {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        endpoints: store::Endpoints,
        #[command(subcommand)]
        action: store::Action,
    },
    /// Print what a shell needs to complete the words of this command
    #[command(hide = true)]
    Completions { shell: clap_complete::Shell },
    /// Run the supervisor in the foreground (`up` starts it in the background)
    #[command(hide = true)]
    Supervise {
        #[command(flatten)]
        place: Place,
    },
}

fn main() -> ExitCode {
    let command = Command::parse();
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
    let layout = |place: Place| match std::path::absolute(&place.root) {
        Ok(root) => Ok(Layout::new(root)),
        Err(error) => Err(error::Error::file("use", &place.root, error)),
    };
    match action {
        Action::Up { place, options } => {
            let layout = layout(place)?;
            upgrade::hand_over(&layout, std::env::args_os().skip(1))?;
            up::up(&layout, options).await
        }
        Action::Down { place, options } => down::down(&layout(place)?, &options).await,
        Action::Node { place, action } => node::act(&layout(place)?, action).await,
        Action::Kubeconfig { place, options } => kubeconfig::print(&layout(place)?, &options),
        Action::Token { place, action } => join::act(&layout(place)?, action).await,
        Action::Join { place, options } => join::join(&layout(place)?, options).await,
        Action::Status { place } => status::status(&layout(place)?).await,
        Action::Check { place, options } => check::check(&layout(place)?, &options).await,
        Action::Trace { place, object, namespace } => trace::trace(&layout(place)?, &object, &namespace).await,
        Action::Store { place, endpoints, action } => store::act(&layout(place)?, endpoints, action).await,
        Action::Certs { place, action } => certs::act(&layout(place)?, action).await,
        Action::Keys { place, action } => keys::act(&layout(place)?, action).await,
        Action::Backup { place, options } => backup::backup(&layout(place)?, options).await,
        Action::Restore { place, options } => {
            let layout = layout(place)?;
            backup::restore(&layout, &options).await?;
            up::up(&layout, up::Options::default()).await
        }
        Action::Images { place, action } => images::act(&layout(place)?, &action),
        Action::Upgrade { place, back, binaries } => {
            let layout = layout(place)?;
            upgrade::turn(&layout, back).await?;
            up::up(&layout, up::Options::of_programs(binaries)).await
        }
        Action::Boot { place } => {
            let layout = layout(place)?;
            supervisor::boot(&layout, upgrade::returned_to(&layout))
        }
        Action::Completions { shell } => {
            let (mut command, mut text) = (Command::command(), Vec::new());
            clap_complete::generate(shell, &mut command, "keelson", &mut text);
            output::show(&String::from_utf8_lossy(&text))
        }
        Action::Supervise { place } => {
            let telemetry = keelson_process::TelemetryOptions::default();
            let _telemetry = keelson_process::telemetry::start("supervisor", &telemetry)
                .map_err(|error| error::Error::tried("start logging", error))?;
            supervisor::run(layout(place)?, machine::facts(), join::serve).await
        }
    }
}
