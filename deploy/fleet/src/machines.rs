//! The machines of the cluster, and a server's calls to them.

use std::cmp::Reverse;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use futures::StreamExt;
use k8s_openapi::api::core::v1::Node;
use keelson_client::nodes::ready_condition;
use keelson_grpc::etcdserverpb::Member;
use keelson_machine::cluster::{Cluster, Layout, Server};
use keelson_machine::store::{Access, is_witness};
use keelson_machine::{api, cluster};
use keelson_membership::fleet::channel;
use keelson_membership::fleet::channel::Peer;
use keelson_membership::incarnation;
use keelson_terminal::{Error, Result, in_time, retry};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::package::Package;
use crate::protocol::{Connection, LARGE, Report, Request, SMALL, Transfer};

/// The time after which a machine counts as off or unhealthy. A busy machine may miss a single
/// check.
pub const GRACE: Duration = Duration::from_secs(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
const REPORT_TIMEOUT: Duration = Duration::from_secs(20);
pub(crate) const AT_ONCE: usize = 64;
const MAX_MEMBERS_ON_A_MACHINE: u16 = 5;

/// A machine's role in the cluster. Rollouts reach the roles in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Role {
    Server,
    Witness,
    Worker,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    pub name: String,
    pub role: Role,
    #[serde(flatten)]
    pub location: Server,
    /// A number that changes when the machine has been away, during which it may have been set up
    /// anew.
    pub epoch: u64,
}

/// Why a call to a machine has failed.
#[derive(Debug)]
pub enum CallError {
    /// The call has not got through, or its response was lost. Another attempt may succeed.
    Incomplete(Error),
    /// The machine has responded with this error.
    Rejected(String),
}

impl From<Error> for CallError {
    fn from(error: Error) -> CallError {
        CallError::Incomplete(error)
    }
}

impl CallError {
    /// Converts this into an error for people, in which a rejection begins with the machine's name.
    pub fn naming(self, machine: &Machine) -> Error {
        match self {
            CallError::Incomplete(error) => error,
            CallError::Rejected(reason) => Error::new(format!("{}: {reason}", machine.name)),
        }
    }
}

/// Reads a machine's response, which is either a value or the text of its error.
async fn response<T: DeserializeOwned>(
    connection: &mut Connection,
    max_bytes: u64,
) -> Result<T, CallError> {
    connection
        .receive::<Result<T, String>>(max_bytes)
        .await?
        .map_err(CallError::Rejected)
}

/// Lists the servers and witnesses. This works without the API, and without a quorum.
pub async fn voters(layout: &Layout, cluster: &Cluster) -> Result<Vec<Machine>> {
    let members = if cluster.is_alone() {
        Vec::new()
    } else {
        Access::own(layout)?.members().await?
    };
    let mut all: Vec<Machine> = members.iter().filter_map(of_member).collect();
    let location = Server {
        address: cluster.address.unwrap_or(Ipv4Addr::LOCALHOST.into()),
        slot: cluster.slot,
    };
    all.push(Machine {
        name: cluster.machine_name(),
        role: Role::Server,
        location,
        epoch: 0,
    });
    all.sort_by_key(|machine| (machine.role, machine.name.clone(), Reverse(machine.epoch)));
    all.dedup_by_key(|machine| machine.name.clone());
    Ok(all)
}

/// Lists all machines, in the order of their roles. The roles come from the store, because a node
/// can write its own Node.
pub async fn all(layout: &Layout, cluster: &Cluster) -> Result<Vec<Machine>> {
    let nodes = api::nodes(&api::client_of_any_server(layout, cluster)?).await?;
    let mut all = voters(layout, cluster).await?;
    let mut taken = cluster.node_names();
    taken.extend(all.iter().map(|voter| voter.name.clone()));
    all.extend(
        nodes
            .iter()
            .filter_map(of_node)
            .filter(|worker| !taken.contains(&worker.name)),
    );
    Ok(all)
}

fn of_member(member: &Member) -> Option<Machine> {
    let peer: SocketAddr = member
        .peer_ur_ls
        .first()?
        .strip_prefix("https://")?
        .parse()
        .ok()?;
    let has_port = |server: &Server| {
        peer.port().wrapping_sub(server.ports().store_peer) < MAX_MEMBERS_ON_A_MACHINE
    };
    let location = (0..=u8::MAX)
        .map(|slot| Server {
            address: peer.ip(),
            slot,
        })
        .find(has_port)?;
    let name = if cluster::is_founders_name(&member.name) {
        "node-1"
    } else {
        &member.name
    };
    let role = if is_witness(member) {
        Role::Witness
    } else {
        Role::Server
    };
    (!name.is_empty()).then(|| Machine {
        name: name.to_owned(),
        role,
        location,
        epoch: member.id,
    })
}

/// Returns the worker that a Node stands for, or `None` if an agent other than Keelson's runs the
/// node.
fn of_node(node: &Node) -> Option<Machine> {
    node.status
        .as_ref()?
        .node_info
        .as_ref()
        .filter(|info| info.kubelet_version.contains("keelson"))?;
    let since = ready_condition(node).and_then(|ready| ready.last_transition_time.as_ref());
    Some(Machine {
        name: node.metadata.name.clone()?,
        role: Role::Worker,
        location: incarnation::machine_of(node)?,
        epoch: since.map_or(0, |time| time.0.as_second().unsigned_abs()),
    })
}

pub async fn named(layout: &Layout, cluster: &Cluster, name: &str) -> Result<Machine> {
    let find = |all: Vec<Machine>| all.into_iter().find(|machine| machine.name == name);
    match find(voters(layout, cluster).await?) {
        Some(voter) => Ok(voter),
        None => find(all(layout, cluster).await?).ok_or_else(|| {
            Error::new(format!("the cluster has no machine {name}"))
                .hint("`keelson status --cluster` lists them")
        }),
    }
}

/// Asks the machines for their reports, and returns these in the same order.
pub async fn reports(layout: &Layout, machines: &[Machine]) -> Vec<Result<Report>> {
    futures::stream::iter(machines)
        .map(|machine| machine.report(layout))
        .buffered(AT_ONCE)
        .collect()
        .await
}

/// Fails unless every server and witness is healthy. Returns their reports.
pub async fn require_healthy(layout: &Layout, voters: &[Machine]) -> Result<Vec<Report>> {
    let check = |(machine, report): (&Machine, Result<Report>)| match report {
        Ok(Report {
            fault: Some(fault), ..
        }) => Err(Error::new(format!(
            "{} is not healthy: {fault}",
            machine.name
        ))),
        Ok(Report { is_busy: true, .. }) => {
            Err(Error::new(format!("{} is being changed", machine.name)))
        }
        other => other,
    };
    let attempt = async || {
        voters
            .iter()
            .zip(reports(layout, voters).await)
            .map(check)
            .collect::<Result<_>>()
    };
    let checked = retry(GRACE, GRACE / 20, attempt).await;
    checked
        .map_err(|error| error.hint("all servers must be healthy: see `keelson status --cluster`"))
}

impl Machine {
    pub fn is_voter(&self) -> bool {
        self.role != Role::Worker
    }

    async fn open(&self, layout: &Layout, request: &Request) -> Result<Connection> {
        let is_own = self.name == Cluster::demand(layout)?.machine_name();
        let peer = if self.is_voter() {
            Peer::Member
        } else {
            Peer::Worker(&self.name)
        };
        let connect = async {
            match is_own {
                true => channel::connect_locally(layout, "respond")
                    .map(|(stream, _)| Connection::new(stream)),
                false => channel::connect(layout, self.location, peer)
                    .await
                    .map(Connection::new),
            }
        };
        let mut connection =
            in_time(&format!("reach {}", self.name), CONNECT_TIMEOUT, connect).await?;
        connection.send(request).await?;
        Ok(connection)
    }

    /// Like [`Self::call`], but tells a rejection from a failed connection.
    pub async fn try_call<T: DeserializeOwned>(
        &self,
        layout: &Layout,
        request: &Request,
    ) -> Result<T, CallError> {
        let max_bytes = if matches!(request, Request::Inspect(_)) {
            LARGE
        } else {
            SMALL
        };
        response(&mut self.open(layout, request).await?, max_bytes).await
    }

    pub async fn call<T: DeserializeOwned>(&self, layout: &Layout, request: &Request) -> Result<T> {
        self.try_call(layout, request)
            .await
            .map_err(|error| error.naming(self))
    }

    pub async fn report(&self, layout: &Layout) -> Result<Report> {
        let report =
            tokio::time::timeout(REPORT_TIMEOUT, self.call(layout, &Request::Report)).await;
        report.unwrap_or_else(|_| Err(Error::new(format!("{} does not respond", self.name))))
    }

    /// Sends a package from a file, unless the machine has it.
    pub async fn send_package(
        &self,
        layout: &Layout,
        package: &Package,
        path: &Path,
    ) -> Result<(), CallError> {
        let file = File::open(path).map_err(|error| Error::file("read", path, error))?;
        let mut connection = self
            .open(layout, &Request::Receive(package.clone()))
            .await?;
        let mut transfer: Transfer = response(&mut connection, SMALL).await?;
        if transfer == Transfer::Send {
            connection.send_bytes(file).await?;
            transfer = response(&mut connection, SMALL).await?;
        }
        match transfer {
            Transfer::Complete => Ok(()),
            Transfer::Busy | Transfer::Send => {
                Err(Error::new(format!("{} is receiving a package", self.name)).into())
            }
        }
    }
}
