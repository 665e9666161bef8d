//! `status`, `logs`, `doctor` and `support` for other machines.
//!
//! Root on a server calls the machines directly. Anybody else asks the API server, which authorizes
//! the query and has its supervisor run `keelson fleet query`. No such query can change a machine.

use std::path::PathBuf;

use clap::Args;
use futures::{Stream, StreamExt};
use keelson_fleet::overview::{Overview, Row};
use keelson_fleet::protocol::{Inspection, Printed};
use keelson_fleet::query::{Query, execute};
use keelson_machine::cluster::{Cluster, Layout};
use keelson_remote::{Remote, keelson_path};
use keelson_terminal::output::Format;
use keelson_terminal::{Error, Result, output};
use serde::de::DeserializeOwned;
use serde_json::json;

const AT_ONCE: usize = 4;

#[derive(Args)]
#[group(id = "machines", multiple = false)]
pub struct Selection {
    /// Ask this machine of the cluster, with an administrator's kubeconfig or as root on a server
    #[arg(long, value_name = "NAME")]
    machine: Option<String>,
    /// Ask all machines of the cluster in the same way
    #[arg(long)]
    cluster: bool,
}

impl Selection {
    pub fn is_given(&self) -> bool {
        self.cluster || self.machine.is_some()
    }
}

// The flags of a command that otherwise takes no kubeconfig.
#[derive(Args)]
pub struct Elsewhere {
    #[command(flatten)]
    pub selection: Selection,
    /// Kubeconfig for --machine and --cluster [default: the files in KUBECONFIG; for root, the
    /// cluster of this server; ~/.kube/config]
    #[arg(long, value_name = "FILE", requires = "machines")]
    kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig [default: its current context]
    #[arg(long, value_name = "NAME", requires = "machines")]
    context: Option<String>,
}

pub enum Route {
    Direct(Layout),
    Api(Box<Remote>),
}

impl Route {
    /// Chooses the direct route on a server, and otherwise the API. `own` is the cluster on this
    /// machine, if that is the one which is meant.
    pub async fn new(own: Option<Layout>, options: &keelson_remote::Options) -> Result<Route> {
        match own.filter(
            |layout| matches!(Cluster::load(layout), Ok(Some(cluster)) if cluster.is_server()),
        ) {
            Some(layout) => Ok(Route::Direct(layout)),
            None => Ok(Route::Api(Box::new(Remote::connect(options).await?))),
        }
    }

    async fn ask<T: DeserializeOwned>(&self, query: Query) -> Result<T> {
        let response = match self {
            Route::Direct(layout) => execute(layout, query).await?,
            Route::Api(remote) => {
                remote
                    .get(&keelson_path(
                        "machines",
                        &[("query", &json!(query).to_string())],
                    ))
                    .await?
            }
        };
        serde_json::from_value(response).map_err(|error| Error::tried("read the response", error))
    }

    /// Yields the name of each selected machine with what it has printed.
    pub async fn inspect(
        &self,
        selection: &Selection,
        what: Inspection,
    ) -> Result<impl Stream<Item = (String, Result<Printed>)>> {
        let names: Vec<String> = match &selection.machine {
            Some(name) => vec![name.clone()],
            None => self.ask(Query::Names).await?,
        };
        let each = move |name: String| {
            let query = Query::Inspect(name.clone(), what.clone());
            async move { (name, self.ask(query).await) }
        };
        Ok(futures::stream::iter(names).map(each).buffered(AT_ONCE))
    }
}

impl Elsewhere {
    async fn route(&self, layout: Layout) -> Result<Route> {
        let (kubeconfig, context) = (self.kubeconfig.clone(), self.context.clone());
        let options = keelson_remote::Options {
            kubeconfig,
            context,
            ..keelson_remote::Options::default()
        };
        Route::new((!options.names_a_cluster()).then_some(layout), &options).await
    }

    pub async fn status(&self, layout: Layout, format: Format) -> Result<()> {
        match self.selection.cluster {
            true => show_overview(
                self.route(layout).await?.ask(Query::Overview).await?,
                format,
            ),
            false => {
                self.show(
                    layout,
                    Inspection::Status {
                        json: format == Format::Json,
                    },
                )
                .await
            }
        }
    }

    /// Prints what each machine prints, and fails if the command has failed on any.
    pub async fn show(&self, layout: Layout, what: Inspection) -> Result<()> {
        let route = self.route(layout).await?;
        let (mut responses, mut failed) = (route.inspect(&self.selection, what).await?, Vec::new());
        while let Some((name, response)) = responses.next().await {
            let printed = match response {
                Err(error) if self.selection.cluster => Printed {
                    succeeded: false,
                    stdout: String::new(),
                    stderr: error.to_string(),
                },
                response => response?,
            };
            // With its name before each line, no machine can speak for another.
            let prefix = if self.selection.cluster {
                format!("{name} | ")
            } else {
                String::new()
            };
            output::lines(printed.stdout.lines().map(|line| format!("{prefix}{line}")))?;
            printed
                .stderr
                .lines()
                .for_each(|line| output::warn(format_args!("{prefix}{line}")));
            failed.extend((!printed.succeeded).then_some(name));
        }
        if failed.is_empty() {
            Ok(())
        } else {
            Err(Error::new(format!(
                "the command has failed on {}",
                failed.join(", ")
            )))
        }
    }
}

fn show_overview(overview: Overview, format: Format) -> Result<()> {
    let cells = |row: &Row| {
        let [version, settings] =
            [&row.version, &row.settings].map(|it| it.as_deref().unwrap_or("-").to_owned());
        let role = format!("{:?}", row.role).to_lowercase();
        [
            row.name.clone(),
            role,
            row.address.clone(),
            version,
            settings,
            row.state.clone(),
        ]
    };
    let heading = [
        "MACHINE",
        "ROLE",
        "ADDRESS",
        "VERSION",
        "SHARED SETTINGS",
        "STATE",
    ];
    let table = output::table(heading, overview.machines.iter().map(cells));
    match format {
        Format::Json => output::json(&overview)?,
        Format::Text => output::lines(
            table
                .iter()
                .chain(&overview.differences)
                .chain(&overview.rollouts),
        )?,
    }
    match overview.problems.len() {
        0 => Ok(()),
        count => Err(Error::new(format!("{count} problem(s)"))
            .listing(overview.problems)
            .hint("see `keelson status --machine NAME`")),
    }
}
