//! `kubectl keelson` for machines without Keelson. On one that has it, the plugin is a link to
//! `keelson`.

#![forbid(unsafe_code)]

use clap::Parser;
use keelson_cli::command::{self, Nested, With};
use keelson_cli::explain::{network, plan, why};
use keelson_cli::{help, history, images, trace, ui, volumes};
use keelson_formats::version;
use keelson_remote::Options as Remote;
use keelson_terminal::output;

#[derive(Parser)]
#[command(name = "kubectl-keelson", bin_name = "kubectl keelson", version = version::text(), about = "Explain a Keelson cluster")]
enum Command {
    Why(With<Remote, why::Options>),
    Plan(With<Remote, Nested<plan::Action>>),
    Network(With<Remote, Nested<network::Action>>),
    Trace(With<Remote, trace::Options>),
    History(With<Remote, history::Options>),
    At(With<Remote, history::AtOptions>),
    Undelete(With<Remote, history::UndeleteOptions>),
    Revert(With<Remote, history::RevertOptions>),
    Volumes(With<Remote, volumes::Options>),
    /// Push images to the cluster, list them, or remove them
    #[command(mut_arg("namespace", images::describe_namespace))]
    Images(With<Remote, Nested<images::Action>>),
    Ui(With<Remote, ui::Options>),
    /// Print the version and the commit
    Version,
}

fn main() -> std::process::ExitCode {
    version::set_commit(version::head!());
    command::run(async {
        match help::parse(std::env::args_os()) {
            Command::Why(it) => why::show(
                &why::fetch(&it.cluster, &it.options).await?,
                it.cluster.output,
            ),
            Command::Plan(it) => plan::plan(&it.cluster, it.options.action).await,
            Command::Network(it) => network::network(&it.cluster, it.options.action).await,
            Command::Trace(it) => trace::trace(&it.cluster, &it.options.object).await,
            Command::History(it) => history::history(&it.cluster, &it.options).await,
            Command::At(it) => history::at(&it.cluster, &it.options).await,
            Command::Undelete(it) => history::undelete(&it.cluster, &it.options).await,
            Command::Revert(it) => history::revert(&it.cluster, &it.options).await,
            Command::Volumes(it) => volumes::volumes(&it.cluster).await,
            Command::Images(it) => images::images(&it.cluster, &it.options.action).await,
            Command::Version => output::show(&format!("kubectl-keelson {}\n", version::text())),
            Command::Ui(it) => ui::ui(&it.cluster, &it.options).await,
        }
    })
}
