//! `keelson`: makes, stops, shows and explains a cluster on this machine.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod certs;
mod check;
mod config;
mod doctor;
mod down;
mod fleet;
mod images;
mod import;
mod installation;
mod join;
mod keys;
mod node;
mod remote;
mod service;
mod status;
mod store;
mod up;
mod upgrade;
mod volume;
mod wireguard;

use std::path::PathBuf;
use std::process::ExitCode;

use certs::kubeconfig;
use clap::{Args, CommandFactory, Parser, Subcommand};
use fleet::commands::{ConfigAction, UpgradeOptions};
use fleet::query::{Elsewhere, Selection};
use installation::logs;
use join::token;
use keelson_cli::command::{self, Nested, With};
use keelson_cli::explain::{network, plan, why};
use keelson_cli::{help, history, trace, ui, volumes};
use keelson_fleet::protocol::Inspection;
use keelson_machine::cluster::{Cluster, Layout, Mark};
use keelson_machine::host;
use keelson_membership::duplicate;
use keelson_process::version;
use keelson_supervisor::daemon;
use keelson_terminal::output::Format;
use keelson_terminal::{Error, Result, output};
use remote::Target;
use up::restart;

#[derive(Parser)]
#[command(name = "keelson", version = version::text(), about = "Create and operate a Keelson cluster on this machine")]
struct Command {
    #[command(subcommand)]
    action: Action,
}

#[derive(Args)]
struct Root {
    /// Root directory of all of the cluster's files. Each cluster on a machine has its own
    #[arg(
        long,
        value_name = "DIR",
        default_value = "/",
        env = "KEELSON_ROOT",
        global = true
    )]
    root: PathBuf,
}

#[derive(Subcommand)]
enum Action {
    /// Create or start the cluster, and apply changes of its configuration. Safe to run at any time
    Up(With<Root, up::Options>),
    /// Take over a cluster of k3s or kubeadm with its objects, keys, volumes and images, or go back
    /// to it
    Import(With<Root, import::Options>),
    /// Stop the cluster's processes and containers, and keep its data
    Down(With<Root, down::Options>),
    /// Print a kubeconfig for another machine or user
    Kubeconfig(With<Root, kubeconfig::Options>),
    /// Create, list and revoke the tokens with which machines join as workers, servers or witnesses
    Token(With<Root, Nested<token::TokenAction>>),
    /// Join this machine to an existing cluster as a worker, a server or a witness; one that has
    /// been in it keeps its volumes
    Join(With<Root, join::Options>),
    /// Drain or reboot a node, or remove a node or a witness from the cluster
    Node(With<Root, Nested<node::Action>>),
    /// Show processes, store members, API servers and nodes. Exits with an error if something is
    /// wrong
    Status {
        #[command(flatten)]
        location: Root,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
        #[command(flatten)]
        elsewhere: Elsewhere,
    },
    /// Print the logs of a machine's components
    Logs {
        #[command(flatten)]
        location: Root,
        #[command(flatten)]
        options: logs::Options,
        #[command(flatten)]
        elsewhere: Elsewhere,
    },
    /// Restart a component and wait until it is ready. Pods keep running
    Restart {
        #[command(flatten)]
        location: Root,
        /// A process as `keelson status` names it, or all of a kind, such as nodeagent
        component: String,
    },
    /// Show the settings that are in force, and where each comes from; or change those that all
    /// machines share
    Config {
        #[command(flatten)]
        location: Root,
        #[command(subcommand)]
        action: Option<ConfigAction>,
    },
    /// Check whether this machine can run a node: cgroups, kernel modules, containerd, ports, disk,
    /// clock, address ranges and firewalls
    Doctor {
        #[command(flatten)]
        location: Root,
        #[command(flatten)]
        elsewhere: Elsewhere,
    },
    /// Evaluate this machine and its cluster against the CIS Kubernetes Benchmark
    Check(With<Root, check::Options>),
    Why(With<Target, why::Options>),
    Plan(With<Target, Nested<plan::Action>>),
    Network(With<Target, Nested<network::Action>>),
    /// Write one archive for a bug report: versions, status, configuration, logs and `keelson why`,
    /// without Secrets or keys
    Support {
        #[command(flatten)]
        target: Target,
        /// The archive, which must not exist yet [default: keelson-support-TIME.tar.gz]
        file: Option<PathBuf>,
        #[command(flatten)]
        selection: Selection,
    },
    Trace(With<Target, trace::Options>),
    History(With<Target, history::Options>),
    At(With<Target, history::AtOptions>),
    Undelete(With<Target, history::UndeleteOptions>),
    Revert(With<Target, history::RevertOptions>),
    Volumes(With<Target, volumes::Options>),
    /// Move a claim's local volume to another node, take a snapshot of it, roll it back, or convert
    /// it to the class sized
    Volume(With<Root, Nested<volume::Action>>),
    Ui(With<Target, ui::Options>),
    /// Show when certificates expire, renew or revoke them, or rotate the CA
    Certs {
        #[command(flatten)]
        location: Root,
        #[command(subcommand)]
        action: Option<certs::Action>,
    },
    /// Show, turn on and rotate the keys that encrypt Secrets at rest and that sign service account
    /// tokens
    Keys {
        #[command(flatten)]
        location: Root,
        #[command(subcommand)]
        action: Option<keys::Action>,
    },
    /// Back up the store, the CA, keys and configuration to one file, and the volumes beside it,
    /// once or on a schedule
    Backup(With<Root, keelson_backup::command::Options>),
    /// Restore a cluster from a backup on this machine, and start it; or restore a namespace, a
    /// claim or files
    Restore(With<Root, keelson_backup::restore::RestoreOptions>),
    /// Push images to the cluster, or load them on this machine, so that nodes need no registry
    #[command(mut_arg("namespace", keelson_cli::images::describe_namespace))]
    Images(With<Target, Nested<images::Action>>),
    /// Restart this machine's components with the installed binaries, one at a time, or upgrade the
    /// whole cluster. Pods keep running
    Upgrade {
        #[command(flatten)]
        location: Root,
        /// Roll back to the binaries from before the last upgrade, until the next `keelson upgrade`
        #[arg(long)]
        back: bool,
        /// Directory of the component binaries [default: the directory of keelson]
        #[arg(long, value_name = "DIR", conflicts_with = "back")]
        binaries: Option<PathBuf>,
        #[command(flatten)]
        all: UpgradeOptions,
    },
    /// What the supervisor runs for rollouts, and for queries from other machines
    #[command(hide = true)]
    Fleet(With<Root, Nested<Internal>>),
    /// What the systemd unit runs
    #[command(hide = true)]
    Boot(Root),
    /// What the systemd unit runs when its main process has ended
    #[command(hide = true)]
    AfterStop(Root),
    /// Manage the Raft store: members, snapshots, maintenance and recovery
    Store {
        #[command(flatten)]
        location: Root,
        #[command(flatten)]
        endpoints: keelson_machine::store::Endpoints,
        #[command(subcommand)]
        action: store::Action,
    },
    /// Print the version and the commit
    Version,
    /// Print a shell completion script
    Completions {
        shell: clap_complete::Shell,
    },
    /// Run the supervisor in the foreground (`up` starts it in the background)
    #[command(hide = true)]
    Supervise(Root),
}

#[derive(Subcommand)]
enum Internal {
    #[command(flatten)]
    Fleet(fleet::Action),
    Support,
    Uncordon,
}

fn main() -> ExitCode {
    version::set_commit(version::head!());
    match config::with_configured_flags(Command::command(), std::env::args_os().collect()) {
        Ok(arguments) => command::run(act(help::parse::<Command>(arguments).action)),
        Err(error) => command::fail(&error),
    }
}

async fn act(action: Action) -> Result<()> {
    let layout = |location: Root| match std::path::absolute(&location.root) {
        Ok(root) => Ok(Layout::new(root)),
        Err(error) => Err(Error::file("use", &location.root, error)),
    };
    match action {
        Action::Up(With {
            cluster: location,
            options,
        }) => {
            let layout = layout(location)?;
            upgrade::hand_over(&layout, std::env::args_os().skip(1))?;
            up::up(&layout, options).await
        }
        Action::Import(it) => import::import(&layout(it.cluster)?, &it.options).await,
        Action::Down(With {
            cluster: location,
            options,
        }) => {
            let layout = layout(location)?;
            if options.purge {
                import::refuse_purge(&layout)?;
            }
            down::down(&layout, &options).await
        }
        Action::Node(it) => node::act(&layout(it.cluster)?, it.options.action).await,
        Action::Kubeconfig(it) => kubeconfig::print(&layout(it.cluster)?, &it.options),
        Action::Token(it) => token::act(&layout(it.cluster)?, it.options.action).await,
        Action::Join(With {
            cluster: location,
            options,
        }) => {
            let layout = layout(location)?;
            doctor::preflight(&layout, options.witness)?;
            join::join(&layout, options).await
        }
        Action::Status {
            location,
            output,
            elsewhere,
        } if elsewhere.selection.is_given() => elsewhere.status(layout(location)?, output).await,
        Action::Status {
            location, output, ..
        } => status::status(&layout(location)?, output).await,
        Action::Logs {
            location,
            options,
            elsewhere,
        } if elsewhere.selection.is_given() => {
            let inspection = Inspection::Logs {
                component: options.component,
                tail: options.tail,
            };
            elsewhere.show(layout(location)?, inspection).await
        }
        Action::Logs {
            location, options, ..
        } => logs::logs(&layout(location)?, &options).await,
        Action::Restart {
            location,
            component,
        } => restart::restart(&layout(location)?, &component).await,
        Action::Config {
            location,
            action: None,
        } => config::show(&layout(location)?),
        Action::Config {
            location,
            action: Some(action),
        } => {
            let layout = layout(location)?;
            fleet::commands::configure(&layout, &node::demand_server(&layout)?, action).await
        }
        Action::Doctor {
            location,
            elsewhere,
        } if elsewhere.selection.is_given() => {
            elsewhere.show(layout(location)?, Inspection::Doctor).await
        }
        Action::Doctor { location, .. } => {
            doctor::doctor(&layout(location)?, &host::binaries(None)?).await
        }
        Action::Check(it) => check::check(&layout(it.cluster)?, &it.options).await,
        Action::Why(it) => remote::why(&it.cluster, &it.options).await,
        Action::Plan(it) => plan::plan(&it.cluster.remote(), it.options.action).await,
        Action::Network(it) => network::network(&it.cluster.remote(), it.options.action).await,
        Action::Support {
            target,
            file,
            selection,
        } => remote::support(&target, &selection, file).await,
        Action::Trace(it) => remote::trace_here(&it.cluster, &it.options.object).await,
        Action::History(it) => history::history(&it.cluster.remote(), &it.options).await,
        Action::At(it) => history::at(&it.cluster.remote(), &it.options).await,
        Action::Undelete(it) => history::undelete(&it.cluster.remote(), &it.options).await,
        Action::Revert(it) => history::revert(&it.cluster.remote(), &it.options).await,
        Action::Volumes(it) => volumes::volumes(&it.cluster.remote()).await,
        Action::Volume(it) => {
            let layout = layout(it.cluster)?;
            node::demand_server(&layout)?;
            volume::act(&layout, it.options.action).await
        }
        Action::Ui(it) => ui::ui(&it.cluster.remote(), &it.options).await,
        Action::Store {
            location,
            endpoints,
            action,
        } => store::act(&layout(location)?, endpoints, action).await,
        Action::Certs { location, action } => certs::act(&layout(location)?, action).await,
        Action::Keys { location, action } => keys::act(&layout(location)?, action).await,
        Action::Backup(it) => {
            keelson_backup::command::backup(&layout(it.cluster)?, it.options).await
        }
        Action::Restore(With {
            cluster: location,
            options,
        }) => {
            let layout = layout(location)?;
            if let Ok(Some(cluster)) = Cluster::load(&layout) {
                cluster.refuse_witness(
                    "restore on a server; or to make this machine one, first type: keelson down --purge",
                )?;
            }
            // Only this process reads the backup, so the end of its terminal must not end it.
            let _hangups = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup());
            let up = Box::pin(up::up(&layout, up::Options::of_binaries(None)));
            let report = async |lost: &[&str]| {
                volume::accept::report_after_restore(&keelson_machine::api::client(&layout)?, lost)
                    .await
            };
            keelson_backup::restore::restore(&layout, &options, up, report).await
        }
        Action::Images(it) => {
            images::act(
                it.cluster.layout(),
                &it.cluster.given,
                &it.cluster.remote(),
                &it.options.action,
            )
            .await
        }
        Action::Upgrade {
            location,
            back,
            all,
            ..
        } if all.cluster => {
            let layout = layout(location)?;
            fleet::commands::upgrade(&layout, &node::demand_server(&layout)?, &all, back).await
        }
        Action::Upgrade {
            location,
            back,
            binaries,
            ..
        } => {
            let layout = layout(location)?;
            upgrade::turn(&layout, back).await?;
            up::up(&layout, up::Options::of_binaries(binaries)).await
        }
        Action::Fleet(it) => match it.options.action {
            Internal::Fleet(action) => fleet::act(&layout(it.cluster)?, action).await,
            Internal::Support => remote::print_machine_entries(layout(it.cluster)?).await,
            Internal::Uncordon => node::reboot::uncordon_after_boot(&layout(it.cluster)?).await,
        },
        Action::Boot(location) => service::boot(&layout(location)?).await,
        Action::AfterStop(location) => service::after_stop(&layout(location)?).await,
        Action::Version => output::show(&Command::command().render_version()),
        Action::Completions { shell } => {
            let (mut command, mut text) = (Command::command(), Vec::new());
            clap_complete::generate(shell, &mut command, "keelson", &mut text);
            output::show(&String::from_utf8_lossy(&text))
        }
        Action::Supervise(location) => {
            let telemetry = keelson_process::TelemetryOptions::default();
            let _telemetry = keelson_process::telemetry::start("supervisor", &telemetry)
                .map_err(|error| Error::tried("start logging", error))?;
            let layout = layout(location)?;
            duplicate::refuse(&layout)?;
            Mark::Importing.refuse(&layout)?;
            daemon::run(layout, keelson_backup::automatic::keep).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_in_the_overview_and_has_examples_that_parse() {
        let top = help::with_help(Command::command());
        let overview = top.clone().render_long_help().to_string();
        assert!(overview.lines().all(|line| line.len() <= 80), "{overview}");
        let mut commands = Vec::from_iter(
            top.get_subcommands()
                .filter(|command| !command.is_hide_set()),
        );
        for command in &commands {
            assert!(
                overview.contains(&format!("\n  {command}  ")),
                "the overview lacks {command}"
            );
        }
        let token = format!("1a2b3c4d.{0}.{0}", "0".repeat(32));
        while let Some(command) = commands.pop() {
            commands.extend(
                command
                    .get_subcommands()
                    .filter(|command| !command.is_hide_set()),
            );
            let examples = command
                .get_after_help()
                .unwrap_or_else(|| panic!("{command} has no example"))
                .to_string();
            for example in examples.replace("TOKEN", &token).lines().skip(1) {
                if let Err(error) = Command::try_parse_from(example.split_whitespace()) {
                    panic!("{example}: {error}");
                }
            }
        }
    }
}
