//! Where machines that want to join knock. It is open while there is a token that is valid.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use keelson_client::nodes::is_ready;
use keelson_formats::release::Release;
use keelson_formats::terminal::quoted;
use keelson_machine::cluster::{
    Cluster, Layout, Member, OfFamily, Server, is_founders_name, servers, url,
};
use keelson_machine::pki::{Authority, Subject, api_names};
use keelson_machine::store::Access;
use keelson_machine::{api, cluster, plan, store};
use keelson_process::VERSION;
use keelson_terminal::{Error, Result};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::line::{Claims, Request};
use super::protocol::{
    ForServer, ForWitness, PROTOCOL, Rejection, Reply, TIMEOUT, Welcome, receive, send,
};
use super::token::{self, Role};
use super::{nat, pinned, reach, shared};
use crate::incarnation;
use crate::witness::registry;

/// Machines that are spoken with at once.
const AT_ONCE: usize = 8;
const AFTER_ERROR: Duration = Duration::from_secs(1);
const INVALID_TOKEN: &str =
    "the token is wrong, was revoked, has expired, or was used by another machine";
/// Clocks that differ by more make certificates and tokens end at odd times.
const CLOCKS: u64 = 300;

/// What a machine gets beyond what every machine gets.
enum Grant {
    /// With its overlay address, if it is behind NAT.
    Worker(Option<IpAddr>),
    Server(ForServer),
    /// With the ID of its admission.
    Witness(String, ForWitness),
}

/// Returns when the last token has ended.
pub async fn serve(layout: Layout, cluster: Cluster, facts: plan::Facts) {
    let socket = SocketAddr::new(cluster.any_address(), cluster.ports().join);
    if !cluster.is_server() || token::last_end(&layout).is_none() {
        return;
    }
    let listener = match TcpListener::bind(socket).await {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(address = %socket, %error, "no machine can join"),
    };
    let shared = Arc::new((layout, cluster, facts));
    let permits = Arc::new(Semaphore::new(AT_ONCE));
    while let Some(end) = token::last_end(&shared.0) {
        let left = Duration::try_from(end - Timestamp::now()).unwrap_or_default();
        let (stream, peer) = match timeout(left, listener.accept()).await {
            Err(_) => continue,
            Ok(Ok(accepted)) => accepted,
            Ok(Err(error)) => {
                tracing::warn!(%error, "a machine cannot be let in");
                tokio::time::sleep(AFTER_ERROR).await;
                continue;
            }
        };
        let Ok(socket) = permits.clone().acquire_owned().await else {
            return;
        };
        let shared = shared.clone();
        keelson_process::spawn(async move {
            match timeout(TIMEOUT, converse(stream, &shared)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::info!(%peer, %error, "a machine went away"),
                Err(_) => tracing::warn!(%peer, "a machine said nothing"),
            }
            drop(socket);
        });
    }
}

async fn converse(
    stream: TcpStream,
    (layout, cluster, facts): &(Layout, Cluster, plan::Facts),
) -> std::io::Result<()> {
    let peer = stream.peer_addr()?.ip().to_canonical();
    // Certificates are renewed while a token is valid.
    let acceptor = TlsAcceptor::from(Arc::new(
        pinned::server(layout).map_err(std::io::Error::other)?,
    ));
    let mut stream = acceptor.accept(stream).await?;
    let request: Request = receive(&mut stream).await?;
    let admit = |grant| {
        let welcome = welcome(layout, cluster, facts, &request, grant)?;
        // Another machine may have used the token while this one was checked.
        let is_admitted = token::spend(layout, &request.id, &request.secret, peer)?;
        if is_admitted {
            Ok(welcome)
        } else {
            Err(Error::new(INVALID_TOKEN))
        }
    };
    let response = match check(layout, cluster, &request, peer).await {
        _ if is_of_another_cluster(layout, &request, peer) => Reply::OtherCluster,
        Err((why, what_to_do)) => Reply::Refused { why, what_to_do },
        Ok(grant) => match admit(grant) {
            Ok(welcome) => Reply::Welcome(Box::new(welcome)),
            Err(error) => Reply::Refused {
                why: error.to_string(),
                what_to_do: "try again".to_owned(),
            },
        },
    };
    match &response {
        Reply::Welcome(_) => {
            tracing::info!(node = request.node, address = %request.address, "a machine joins")
        }
        Reply::OtherCluster => {
            tracing::warn!(node = request.node, address = %request.address, "a machine of another cluster was refused")
        }
        Reply::Refused { why, .. } => {
            tracing::warn!(node = request.node, address = %request.address, why, "a machine was refused")
        }
    }
    send(&mut stream, &response).await?;
    tokio::io::AsyncWriteExt::shutdown(&mut stream).await
}

fn is_of_another_cluster(layout: &Layout, request: &Request, peer: IpAddr) -> bool {
    let named = request
        .returning
        .as_ref()
        .and_then(|returning| returning.cluster_id.as_ref());
    token::find(layout, &request.id, &request.secret, peer).is_some()
        && named.is_some_and(|named| incarnation::cluster_id(layout).is_ok_and(|own| own != *named))
}

/// Decides whether the machine may join. A witness that may is entered in the registry.
async fn check(
    layout: &Layout,
    cluster: &Cluster,
    request: &Request,
    peer: IpAddr,
) -> Result<Grant, Rejection> {
    let refuse = |why: String, what_to_do: &str| Err((why, what_to_do.to_owned()));
    // Before anything else: who has no token learns nothing of the cluster.
    let Some(token::Kept { role, .. }) = token::find(layout, &request.id, &request.secret, peer)
    else {
        return refuse(
            INVALID_TOKEN.to_owned(),
            "make a new one on a server of the cluster: sudo keelson token create",
        );
    };
    if request.is_witness != (role == Role::Witness) {
        let what_to_do = "type the command as `keelson token create` printed it: --witness goes with a witness's token";
        return refuse(format!("the token is a {role}'s"), what_to_do);
    }
    may_be_called(&request.node, &api_names(cluster))?;
    check_release(request)?;
    let primary = cluster.ranges.primary();
    if peer.family() != primary {
        let why = format!(
            "this machine came by {}, and the cluster's machines connect by {primary}",
            peer.family()
        );
        return refuse(why, "use the address that `keelson token create` printed");
    }
    let apart = Timestamp::now().as_second().abs_diff(request.now);
    if apart > CLOCKS {
        return refuse(
            format!("the clocks of the two machines differ by {apart} s"),
            "let both follow a time server",
        );
    }
    let nodes = match async { api::nodes(&api::client(layout)?).await }.await {
        Ok(nodes) => nodes,
        Err(error) => {
            return refuse(
                format!("the cluster is not well: {error}"),
                "see `keelson status` there",
            );
        }
    };
    let overlay_address = nat::admit(cluster, request, peer, role, &nodes)?;
    let address = overlay_address.unwrap_or(peer);
    let same = nodes
        .iter()
        .find(|node| node.metadata.name.as_deref() == Some(&request.node));
    if role == Role::Witness && same.is_some() {
        return refuse(
            format!("the cluster has a node {}", request.node),
            "give the witness a name of its own with --name",
        );
    }
    // The store may be from before a server got another address.
    let may_have_moved =
        |node| role == Role::Server && request.returning.is_some() && !is_ready(node);
    if cluster.node_names().contains(&request.node) && Some(address) != cluster.address
        || same.is_some_and(|node| api::address(node) != Some(address) && !may_have_moved(node))
    {
        let why = format!(
            "the cluster has a node {} already, on another machine",
            request.node
        );
        let remove = format!("keelson node remove {}", quoted(&request.node));
        return refuse(
            why,
            &format!("give this one a name of its own with --name; if the other is gone: {remove}"),
        );
    }
    let not_well = |error: Error| {
        (
            format!("the cluster's store is not well: {error}"),
            "see `keelson status` there".to_owned(),
        )
    };
    let members = store::members(layout).await.map_err(not_well)?;
    let of_servers = store::of_servers(members.clone());
    let admitted = match role {
        Role::Witness => registry::named(layout, &request.node)
            .await
            .map_err(not_well)?,
        Role::Server | Role::Worker => None,
    };
    let has_member = has_member(layout, cluster, request)
        .await
        .map_err(not_well)?
        && (role == Role::Server || admitted.is_some());
    if let Some(before) = member_before(&members, &request.node, address).filter(|_| !has_member) {
        let was_server = member_before(&of_servers, &request.node, address).is_some();
        let former = if was_server {
            Role::Server
        } else {
            Role::Witness
        };
        let why = format!(
            "a machine of this name or address was the {former} {before}, and the store still counts on its data"
        );
        return refuse(
            why,
            &format!(
                "first type on a server: keelson node remove {}",
                quoted(before)
            ),
        );
    }
    if let Some(machine) = request
        .slot
        .filter(|_| overlay_address.is_none())
        .map(|slot| Server { address, slot })
        && let Some(closed) = reach::closed(machine, reach::ports(machine, role)).await
    {
        let what_to_do = "open that in this machine's firewall, or name another of its addresses with --node-ip; \
                          in an encrypted network, a worker with --behind-nat needs no open port";
        return refuse(
            format!("the cluster cannot reach this machine, {closed}"),
            what_to_do,
        );
    }
    if role == Role::Worker {
        return Ok(Grant::Worker(overlay_address));
    }
    if role == Role::Witness {
        let machine = Server {
            address: peer,
            slot: request.slot.unwrap_or(0),
        };
        let admission = match admitted.filter(|_| has_member) {
            // A new ID would stop a witness that votes, if this join is cut short.
            Some(witness) => witness.admission,
            None => registry::admit(layout, &request.node, machine, cluster.incarnation)
                .await
                .map_err(not_well)?,
        };
        return Ok(Grant::Witness(
            admission,
            ForWitness {
                members: of_servers,
                has_member,
            },
        ));
    }
    let keys = shared::keys(layout).map_err(not_well)?;
    let (tls_sans, virtual_ip) = (cluster.tls_sans.clone(), cluster.virtual_ip);
    Ok(Grant::Server(ForServer {
        keys,
        members: of_servers,
        tls_sans,
        virtual_ip,
        has_member,
    }))
}

async fn has_member(layout: &Layout, cluster: &Cluster, request: &Request) -> Result<bool> {
    let Some(returning) = request
        .returning
        .as_ref()
        .filter(|it| it.incarnation == cluster.incarnation)
    else {
        return Ok(false);
    };
    let members = Access::own(layout)?.members_now().await?;
    Ok(members
        .iter()
        .any(|member| returning.members.contains(&member.id)))
}

/// The node whose member of the store has this name or address.
fn member_before<'a>(members: &'a [Member], name: &str, address: IpAddr) -> Option<&'a str> {
    let at = |member: &Member| {
        member
            .peer_url
            .strip_prefix("https://")?
            .parse::<SocketAddr>()
            .ok()
    };
    let is_here = |member: &Member| at(member).is_some_and(|peer| peer.ip() == address);
    let same = members
        .iter()
        .find(|member| member.name == name || is_here(member))?;
    Some(if is_founders_name(&same.name) {
        "node-1"
    } else {
        &same.name
    })
}

/// Refuses a machine whose release does not mix with this server's.
fn check_release(request: &Request) -> Result<(), Rejection> {
    let version = match &request.release {
        Some(version) => version,
        None if request.claims == Claims::all() => "0.7.0",
        None => "0.5.0 or earlier",
    };
    let (own, release) = (Release::this(), Release::parse(version));
    let what_to_do = match release.map(|release| (release, release.step_between(own))) {
        Some((_, None)) if request.protocol == PROTOCOL => return Ok(()),
        Some((release, Some(step))) if release > own => {
            format!("install {VERSION} here, or upgrade the cluster to {step} first")
        }
        _ => format!("install {VERSION} here"),
    };
    let why = format!(
        "this machine has keelson {version:.40}, and the cluster {VERSION}: only adjacent releases work together"
    );
    Err((why, what_to_do))
}

/// A machine gets a certificate for its own name, or it could pass for another one.
fn may_be_called(node: &str, api_names: &[String]) -> Result<(), Rejection> {
    let other_name = "give the machine another name: --name".to_owned();
    if let Err(why) = cluster::any_node_name(node) {
        return Err((
            format!("{node:?} cannot be a node's name: {why}"),
            other_name,
        ));
    }
    if api_names.iter().any(|name| name == node) {
        return Err((format!("{node} is a name of the API server"), other_name));
    }
    if is_founders_name(node) || cluster::COMPONENT_NAMES.contains(&node) {
        return Err((
            format!("{node} is the name of a part of the cluster"),
            other_name,
        ));
    }
    Ok(())
}

fn welcome(
    layout: &Layout,
    cluster: &Cluster,
    facts: &plan::Facts,
    request: &Request,
    grant: Grant,
) -> Result<Welcome> {
    let incarnation = cluster.incarnation;
    let overlay_address = if let Grant::Worker(address) = grant {
        address
    } else {
        None
    };
    let node = Subject {
        incarnation,
        ..Subject::of_node(&request.node, overlay_address.unwrap_or(request.address))
    };
    let (subject, server, witness) = match grant {
        Grant::Worker(_) => (node, None, None),
        Grant::Server(server) => (node, Some(server), None),
        Grant::Witness(admission, witness) => (
            Subject::of_witness(&admission, request.address, incarnation),
            None,
            Some(witness),
        ),
    };
    let certificate = Authority::ensure(layout)?.sign(&request.signing_request, &subject)?;
    let file = layout.pki_file("ca", "crt");
    let authority =
        std::fs::read_to_string(&file).map_err(|error| Error::file("read", &file, error))?;
    Ok(Welcome {
        release: Some(VERSION.to_owned()),
        cluster_id: Some(incarnation::cluster_id(layout)?),
        incarnation,
        statements: incarnation::statements(layout)?,
        certificate,
        authority,
        api: url(plan::api_address(cluster, facts), cluster.ports().api_grpc),
        servers: Server::own(cluster)
            .into_iter()
            .chain(servers::known(layout))
            .collect(),
        cluster_dns: cluster.dns_address(),
        cluster_domain: cluster.cluster_domain.clone(),
        ranges: cluster.ranges,
        networking: cluster.networking.clone(),
        overlay_address,
        server,
        witness,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_of_the_store_is_one_machine() {
        let member = Member {
            name: "blue".to_owned(),
            peer_url: "https://192.0.2.1:2479".to_owned(),
            client_url: "https://192.0.2.1:2379".to_owned(),
        };
        let [own, other] = [1, 11].map(|last| IpAddr::from([192, 0, 2, last]));
        let members = [member];
        assert_eq!(member_before(&members, "green", own), Some("blue"));
        assert_eq!(member_before(&members, "blue", other), Some("blue"));
        assert_eq!(member_before(&members, "green", other), None);
    }

    #[test]
    fn only_adjacent_releases_join() {
        let check = |fields: &str| {
            let common = r#""protocol":3,"id":"","secret":"","node":"n","address":"::1","now":1,"signing_request":"""#;
            check_release(
                &serde_json::from_str(&format!("{{{common},{fields}}}")).expect("a request"),
            )
        };
        let next = Release::this().next();
        assert_eq!(check(&format!(r#""release":"{next}""#)), Ok(()));
        let (_, what_to_do) =
            check(&format!(r#""release":"{}""#, next.next())).expect_err("two apart");
        assert!(
            what_to_do.ends_with(&format!("upgrade the cluster to {next} first")),
            "{what_to_do}"
        );
        assert!(check(r#""release":"new""#).is_err());

        let before_encryption = r#""version":"0.1.0+keyring","knows_ranges":true,"knows_ipv6":true,"knows_incarnations":true"#;
        assert!(check(before_encryption).is_err());
        assert_eq!(
            check(&format!(r#"{before_encryption},"knows_wireguard":true"#)),
            Ok(())
        );
    }

    #[test]
    fn a_machine_gets_no_name_of_others() {
        let api = ["kubernetes.default.svc".to_owned()];
        assert_eq!(may_be_called("blue.example", &api), Ok(()));
        for node in [
            "kubernetes.default.svc",
            "ca",
            "member-1",
            "Blue",
            "a\nb",
            "",
        ] {
            assert!(may_be_called(node, &api).is_err(), "{node}");
        }
    }
}
