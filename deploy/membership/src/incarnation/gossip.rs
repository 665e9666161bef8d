//! How the news of an incarnation reaches every machine, whichever of them are away at a time.
//!
//! Whoever has it tells the machines of the earlier incarnation until each has confirmed it. A
//! server asks before it starts, and every few seconds. A worker asks when a server turns it away.

use std::time::Duration;

use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use keelson_client::ListOptions;
use keelson_machine::cluster::{Cluster, Layout, Network, Server, servers};
use keelson_machine::{api, host};
use keelson_process::next_poll;
use keelson_terminal::{Result, in_time};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::exchange::{Message, exchange, respond};
use super::record::{self, NEWS};
use super::{Contacts, Signed};
use crate::fleet::channel;

const AT_ONCE: usize = 64;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const ASK_EVERY: Duration = Duration::from_secs(5);
/// The pause between two attempts to tell a machine grows from the first to the last. There may be
/// thousands of workers.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LAST_PAUSE_OF_SERVERS: Duration = Duration::from_secs(10);
const LAST_PAUSE_OF_WORKERS: Duration = Duration::from_secs(60);
/// A machine that comes back later than this has to ask.
const TELL_FOR_SECONDS: i64 = 90 * 86_400;
const LIST_TIMEOUT: Duration = Duration::from_secs(60);

/// The supervisor's part. Returns when this machine has heard of a later incarnation.
pub async fn keep(layout: &Layout, cluster: &Cluster) {
    let asking = async {
        while cluster.is_server() {
            next_poll(ASK_EVERY).await;
            inquire(layout, cluster).await;
        }
        // A server's listener for certificates responds to exchanges too.
        listen(layout, cluster).await;
    };
    tokio::select! {
        () = NEWS.notified() => {}
        _ = async { tokio::join!(asking, tell_others(layout, cluster)) } => {}
    }
}

/// Responds to other machines. Never returns.
pub async fn listen(layout: &Layout, cluster: &Cluster) {
    if cluster.network != Network::Host {
        return std::future::pending().await;
    }
    let mut has_logged = false;
    loop {
        match TcpListener::bind((
            cluster.ranges.primary().unspecified(),
            cluster.ports().certificates,
        ))
        .await
        {
            Ok(listener) => {
                let callers = futures::stream::poll_fn(|context| {
                    listener.poll_accept(context).map(std::io::Result::ok)
                });
                let serve = async |(stream, _)| {
                    drop(timeout(RESPONSE_TIMEOUT, converse(layout, cluster, stream)).await)
                };
                callers.for_each_concurrent(AT_ONCE, &serve).await;
            }
            Err(_) if has_logged => {}
            Err(error) => {
                tracing::warn!(%error, "other machines cannot tell this one of a restore");
                has_logged = true;
            }
        }
        sleep(ASK_EVERY).await;
    }
}

async fn converse(layout: &Layout, cluster: &Cluster, stream: TcpStream) -> std::io::Result<()> {
    // A server listens here only when it has been superseded, and then takes no orders.
    match channel::is_call(&stream).await? && !cluster.is_server() {
        true => channel::accept(layout, cluster, stream).await,
        false => respond(layout, stream).await,
    }
}

/// Asks the servers, and whichever holds the virtual IP.
pub async fn inquire(layout: &Layout, cluster: &Cluster) {
    exchange_with(layout, servers_to_ask(layout, cluster)).await;
}

/// A server asks workers too, since the server that has superseded it may be away just now.
pub async fn inquire_before_start(layout: &Layout, cluster: &Cluster) {
    if cluster.has_store() {
        exchange_with(
            layout,
            [
                servers_to_ask(layout, cluster),
                Contacts::load(layout).workers,
            ]
            .concat(),
        )
        .await;
    }
}

fn servers_to_ask(layout: &Layout, cluster: &Cluster) -> Vec<Server> {
    let mut all = servers::known(layout);
    let slot = all.first().map_or(cluster.slot, |server| server.slot);
    let virtual_ip = cluster.virtual_ip.or_else(|| {
        Contacts::load(layout)
            .virtual_ip
            .filter(|_| !cluster.is_server())
    });
    all.extend(
        virtual_ip
            .filter(|address| !host::is_here(*address))
            .map(|address| Server { address, slot }),
    );
    all
}

/// Returns those that know as much as this machine now.
async fn exchange_with(layout: &Layout, machines: Vec<Server>) -> Vec<Server> {
    if machines.is_empty() {
        return Vec::new();
    }
    let Ok(own) = &Message::of_this_machine(layout) else {
        return Vec::new();
    };
    let each = async |machine| {
        let response = exchange(machine, own).await?;
        let knows = response.latest() >= own.latest();
        response.learn(layout);
        knows.then_some(machine)
    };
    let outcomes = futures::stream::iter(machines)
        .map(&each)
        .buffer_unordered(AT_ONCE);
    outcomes.filter_map(std::future::ready).collect().await
}

/// Returns when nobody is left to tell.
pub async fn tell_others(layout: &Layout, cluster: &Cluster) {
    if cluster.network != Network::Host {
        return;
    }
    let last_pause = if cluster.is_server() {
        LAST_PAUSE_OF_SERVERS
    } else {
        LAST_PAUSE_OF_WORKERS
    };
    let mut pause = FIRST_PAUSE;
    loop {
        match tell_once(layout, cluster).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => {
                tracing::debug!(%error, "not all machines have been told of the cluster's incarnation")
            }
        }
        sleep(pause).await;
        pause = (pause + pause / 16).min(last_pause);
    }
}

/// Whether all is done.
async fn tell_once(layout: &Layout, cluster: &Cluster) -> Result<bool> {
    let Some(latest) = record::statements(layout)?.last().and_then(Signed::read) else {
        return Ok(true);
    };
    if Timestamp::now().as_second().saturating_sub(latest.began) > TELL_FOR_SECONDS {
        return Ok(true);
    }
    let Contacts {
        untold,
        must_list_nodes,
        ..
    } = Contacts::load(layout);
    let mut told = exchange_with(layout, untold).await;
    told.extend(Server::own(cluster));
    told.sort_unstable();
    Contacts::change(layout, |contacts| {
        contacts
            .untold
            .retain(|machine| told.binary_search(machine).is_err())
    })?;
    // Write the record again, in case the disk was full when the statement arrived.
    record::append(layout, Vec::new())?;
    if must_list_nodes && latest.incarnation == cluster.incarnation {
        let nodes = api::client(layout)?.all::<Node>();
        let nodes = in_time(
            "list the nodes",
            LIST_TIMEOUT,
            nodes.list(&ListOptions::default()),
        )
        .await?
        .items;
        Contacts::change(layout, |contacts| {
            contacts.tell(nodes.iter().filter_map(machine_of));
            contacts.must_list_nodes = false;
        })?;
    }
    Ok(Contacts::load(layout).untold.is_empty())
}

pub fn machine_of(node: &Node) -> Option<Server> {
    let address = api::address(node)?;
    let port = node
        .status
        .as_ref()?
        .daemon_endpoints
        .as_ref()?
        .kubelet_endpoint
        .as_ref()?
        .port;
    let mut slots = (0..=u8::MAX).map(|slot| Server { address, slot });
    // The agent may have been given a port of the user's choice.
    slots
        .find(|machine| i32::from(machine.ports().node) == port)
        .or(Some(Server { address, slot: 0 }))
}
