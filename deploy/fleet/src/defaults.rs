//! Gives an upgraded cluster the defaults that need all of its machines: encrypted Secrets, and an
//! encrypted network.
//!
//! Each server has the task for as long as one of them is pending, and the first server by name
//! acts. The task's file says what the cluster waits for, which `keelson status` shows.

use std::net::IpAddr;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Node;
use keelson_config::file::Config;
use keelson_config::spelling;
use keelson_machine::cluster::{Cluster, Layout, Network, Part};
use keelson_machine::host::{reachability, wireguard};
use keelson_machine::processes::supervisor::STORED_SETTINGS;
use keelson_machine::{api, files, kept};
use keelson_membership::fleet::Task;
use keelson_membership::keys::Encryption;
use keelson_membership::{fleet, keys};
use keelson_mesh::PORT;
use keelson_terminal::{Error, Result, say};

use crate::installation;
use crate::machines::{self, AT_ONCE, Machine, Role};
use crate::plan::Rollout;
use crate::protocol::{Pending, Report, Request, Step};
use crate::record::Record;

/// After this time, the way back from an upgrade counts as given up.
const WAY_BACK: Duration = Duration::from_hours(7 * 24);
/// How many times each machine sends its trial datagrams, of which some may be lost.
const SENDINGS: usize = 3;

impl Pending {
    /// Returns the arguments of the `keelson` command that turns the default on.
    fn command(self) -> [&'static str; 2] {
        match self {
            Pending::Secrets => ["keys", "encrypt"],
            Pending::Network => ["up", "--encrypt-network"],
        }
    }

    fn concerns(self, machine: &Machine) -> bool {
        match self {
            Pending::Secrets => machine.role == Role::Server,
            Pending::Network => machine.role != Role::Witness,
        }
    }

    /// Returns the problem and its remedy. `obstacle` is empty until the first attempt has ended.
    pub fn describe(self, obstacle: &str) -> (String, String) {
        let because = if obstacle.is_empty() {
            String::new()
        } else {
            format!(": {obstacle}")
        };
        match self {
            Pending::Secrets => (
                format!("Secrets are not encrypted yet{because}"),
                "they will be as soon as all servers can; to do it now: keelson keys encrypt".to_owned(),
            ),
            Pending::Network => (
                format!("the traffic between nodes is not encrypted yet{because}"),
                "it will be as soon as all nodes can; to choose now: keelson up --encrypt-network, or --no-encrypt-network"
                    .to_owned(),
            ),
        }
    }
}

/// Returns true if the cluster's own pod network can span machines, and nobody has said whether it
/// is to be encrypted.
pub fn is_network_undecided(layout: &Layout, cluster: &Cluster) -> bool {
    let can_span = cluster.network == Network::Host && cluster.networking.has(Part::Cni);
    can_span && cluster.networking.encryption.is_none() && !is_declined(layout, cluster)
}

fn is_declined(layout: &Layout, cluster: &Cluster) -> bool {
    let declines = |config: Config| {
        config
            .of("encrypt-network")
            .any(|it| spelling::boolean(&it.value) == Some(false))
    };
    Config::load(layout, None, Some(cluster)).is_ok_and(declines)
}

/// Returns the names of the nodes that are not on this machine.
pub fn other_nodes(cluster: &Cluster, nodes: &[Node]) -> Vec<String> {
    let (own, names) = (
        cluster.node_names(),
        nodes.iter().filter_map(|node| node.metadata.name.clone()),
    );
    names.filter(|name| !own.contains(name)).collect()
}

/// Returns what the cluster lacks. A worker and a witness know of nothing.
pub fn pending(layout: &Layout, cluster: &Cluster, nodes: &[Node]) -> Result<Vec<Pending>> {
    if !cluster.is_server() || cluster.is_trial {
        return Ok(Vec::new());
    }
    let has_plain_secrets = match keys::load(layout)?.encryption {
        _ if keys::users_configuration(cluster).is_some() => false,
        Encryption::Off
        | Encryption::Added { current: None, .. }
        | Encryption::Switched { former: None, .. } => true,
        // The last step is that of a rotation too. It is this task's only if the task has begun the
        // change.
        Encryption::Rewritten { .. } => Task::Defaults.file(layout).exists(),
        _ => false,
    };
    let has_plain_network =
        !other_nodes(cluster, nodes).is_empty() && is_network_undecided(layout, cluster);
    let all = [
        (Pending::Secrets, has_plain_secrets),
        (Pending::Network, has_plain_network),
    ];
    Ok(all
        .into_iter()
        .filter_map(|(default, is_pending)| is_pending.then_some(default))
        .collect())
}

/// Has the supervisor run the task, unless the cluster is seen to have all defaults.
pub async fn wake(layout: &Layout, cluster: &Cluster) -> Result<()> {
    match api::nodes(&api::client(layout)?)
        .await
        .and_then(|nodes| pending(layout, cluster, &nodes))
    {
        Ok(lacking) if lacking.is_empty() => Ok(()),
        _ => files::write(&Task::Defaults.file(layout), b"", 0o600),
    }
}

/// Returns what kept the last attempt from turning the default on. It is empty if nothing is known.
pub fn obstacle(layout: &Layout, default: Pending) -> String {
    let all: Vec<(Pending, String)> = files::json(&Task::Defaults.file(layout)).unwrap_or_default();
    all.into_iter()
        .find_map(|(of, obstacle)| (of == default).then_some(obstacle))
        .unwrap_or_default()
}

/// Makes one attempt. The supervisor repeats it while the task's file exists.
pub async fn run(layout: &Layout) -> Result<()> {
    let Some(_claim) = Task::Defaults.claim(layout)? else {
        return Ok(());
    };
    let (cluster, file) = (Cluster::demand(layout)?, Task::Defaults.file(layout));
    let nodes = api::nodes(&api::client(layout)?).await?;
    let (all, mut obstacles) = (pending(layout, &cluster, &nodes)?, Vec::new());
    if all.is_empty() {
        return files::remove(&file);
    }
    for default in all {
        if let Err(error) = adopt(layout, &cluster, &nodes, default).await {
            obstacles.push((default, error.to_string()));
        }
    }
    files::write(
        &file,
        &serde_json::to_vec(&obstacles).expect("texts are always JSON"),
        0o600,
    )
}

async fn adopt(layout: &Layout, cluster: &Cluster, nodes: &[Node], default: Pending) -> Result<()> {
    if Record::read(layout, cluster)
        .await?
        .rollouts()
        .any(Rollout::is_active)
    {
        return Err(Error::new("a rollout is under way"));
    }
    let mut machines = machines::all(layout, cluster).await?;
    machines.retain(|machine| default.concerns(machine));
    let is_foreign = |name: &&String| !machines.iter().any(|machine| machine.name == **name);
    if let Some(node) = other_nodes(cluster, nodes)
        .iter()
        .find(is_foreign)
        .filter(|_| default == Pending::Network)
    {
        return Err(Error::new(format!("Keelson does not run the node {node}")));
    }
    for (machine, report) in machines
        .iter()
        .zip(machines::reports(layout, &machines).await)
    {
        let obstacle = match report? {
            Report {
                adopts_defaults: false,
                ..
            } => "runs an earlier release",
            Report { is_busy: true, .. } => "is being changed",
            Report { fault: Some(_), .. } => "is not healthy",
            _ => continue,
        };
        return Err(Error::new(format!("{} {obstacle}", machine.name)));
    }
    ask(layout, &machines, |_| Step::Check(default)).await?;
    if let Some(first) = machines
        .first()
        .filter(|first| first.name != cluster.machine_name())
    {
        return Err(Error::new(format!(
            "see `keelson status` on {}, which switches it on",
            first.name
        )));
    }
    let mut command = fleet::keelson(layout, &default.command());
    if default == Pending::Network {
        try_paths(layout, &machines).await?;
        command
            .arg("--binaries")
            .arg(&cluster.binaries)
            .env(STORED_SETTINGS, "1");
    }
    say!(
        "All machines are ready for a default of new clusters: keelson {}",
        default.command().join(" ")
    );
    installation::run(&mut command)
        .await
        .map(|printed| say!("{printed}"))
}

/// Fails unless each machine reaches each other one at WireGuard's port.
async fn try_paths(layout: &Layout, machines: &[Machine]) -> Result<()> {
    let peers = |own: &Machine| {
        machines
            .iter()
            .filter(|it| it.name != own.name)
            .map(|it| it.location.address)
            .collect()
    };
    ask(layout, machines, |_| Step::Listen).await?;
    for _ in 0..SENDINGS {
        ask(layout, machines, |machine| Step::Send(peers(machine))).await?;
    }
    let unheard = ask(layout, machines, |machine| Step::Collect(peers(machine))).await?;
    match machines
        .iter()
        .zip(unheard)
        .find_map(|(machine, unheard)| Some((&machine.name, *unheard.first()?)))
    {
        Some((machine, sender)) => Err(Error::new(format!(
            "open UDP port {PORT} of {machine} to {sender}"
        ))),
        None => Ok(()),
    }
}

/// Returns the machines' responses in their order.
async fn ask(
    layout: &Layout,
    machines: &[Machine],
    step: impl Fn(&Machine) -> Step,
) -> Result<Vec<Vec<IpAddr>>> {
    let call = async |machine: &Machine| {
        machine
            .call(layout, &Request::Defaults(step(machine)))
            .await
    };
    let responses: Vec<Result<_>> = futures::stream::iter(machines)
        .map(&call)
        .buffered(AT_ONCE)
        .collect()
        .await;
    responses.into_iter().collect()
}

/// Takes a step on this machine.
pub(crate) async fn respond(layout: &Layout, cluster: &Cluster, step: Step) -> Result<Vec<IpAddr>> {
    let own = || {
        cluster
            .address
            .ok_or_else(|| Error::new("it has no address"))
    };
    match step {
        Step::Check(default) => check(layout, cluster, default).await?,
        Step::Listen => reachability::listen(own()?)?,
        Step::Send(peers) => reachability::send(own()?, &peers)?,
        Step::Collect(peers) => return reachability::unheard(own()?, &peers),
    }
    Ok(Vec::new())
}

async fn check(layout: &Layout, cluster: &Cluster, default: Pending) -> Result<()> {
    if kept::previous(layout, kept::UNDER_WAY).exists() {
        return Err(Error::new("its upgrade has not ended"));
    }
    let upgraded = kept::previous(layout, kept::FORMATS)
        .metadata()
        .and_then(|file| file.modified());
    let may_go_back = upgraded.is_ok_and(|time| time.elapsed().unwrap_or_default() < WAY_BACK);
    if may_go_back && !kept::knows(&kept::previous(layout, "keelson"), &default.command()) {
        return Err(Error::new(
            "`keelson upgrade --back` needs that for a week after its upgrade",
        ));
    }
    match default {
        Pending::Network if is_declined(layout, cluster) => {
            Err(Error::new("it has `encrypt-network: false`"))
        }
        Pending::Network => wireguard::check_support(layout, cluster)
            .await
            .map_err(Error::without_hint),
        Pending::Secrets => Ok(()),
    }
}
