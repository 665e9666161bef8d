//! Where a worker or a witness learns which CAs count, and gets its next certificate by showing the
//! one that it has.
//!
//! One JSON document goes each way, over mutual TLS. Unlike any other listener it admits a worker
//! of an earlier incarnation, which gets here the certificate of the present one. The port also
//! serves the exchange of statements about incarnations, and the calls of other servers.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use k8s_openapi::api::core::v1::Node;
use keelson_machine::cluster::networking::Encryption;
use keelson_machine::cluster::{Cluster, Layout, Server, servers};
use keelson_machine::pki::{Authority, Certificate, Subject, witness_admission};
use keelson_machine::store::records;
use keelson_machine::{api, files};
use keelson_process::identity::{ClientAuth, Identity, TlsMaterial};
use keelson_terminal::{Error, Result, in_time};
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{report, revoked};
use crate::fleet::channel;
use crate::incarnation;
use crate::witness::membership::{self, Call};

const AT_ONCE: usize = 128;
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
struct Request {
    signing_request: Option<String>,
    /// The one that the worker follows. None: it is of a release that knows of none.
    #[serde(default)]
    incarnation: Option<u64>,
    #[serde(default)]
    slot: u8,
    #[serde(default)]
    witness: Option<Call>,
}

/// The response of the certificate listener. Certificates are in PEM.
#[derive(Default, Serialize, Deserialize)]
pub struct Reply {
    pub authorities: String,
    pub certificate: Option<String>,
    #[serde(default)]
    pub cluster_id: Option<String>,
    #[serde(default)]
    pub virtual_ip: Option<IpAddr>,
    /// For a witness, which cannot ask the API: all servers.
    #[serde(default)]
    pub servers: Vec<Server>,
    /// The cluster has removed the caller. A worker is told so only when it asks for a certificate.
    #[serde(default)]
    pub is_removed: bool,
    #[serde(default)]
    pub encryption: Option<Encryption>,
}

/// Its configurations do not compare incarnations.
fn identity(layout: &Layout, name: &str) -> io::Result<TlsMaterial> {
    layout.identity(name).load().map_err(io::Error::other)
}

fn incarnation_of(certificate: &[u8]) -> u64 {
    Certificate::of_der(certificate).map_or(0, |certificate| certificate.incarnation)
}

/// A worker's side. It calls from its own address, since that is the one that it gets a certificate
/// for.
pub async fn ask(
    layout: &Layout,
    cluster: &Cluster,
    server: SocketAddr,
    signing_request: Option<String>,
) -> Result<Reply> {
    let current = incarnation::current(layout, cluster)?;
    let witness = cluster.is_witness.then(|| Call {
        has_started: records::member_id(layout, &cluster.machine_name()).is_some(),
        certificates: report::of_witness(layout, cluster),
    });
    let asked = async {
        let config = identity(layout, &cluster.identity_name())?
            .client_config()
            .map_err(io::Error::other)?;
        let socket = if server.is_ipv4() {
            TcpSocket::new_v4()
        } else {
            TcpSocket::new_v6()
        }?;
        if let Some(address) = cluster.address.filter(|_| !cluster.is_behind_nat()) {
            socket.bind(SocketAddr::new(address, 0))?;
        }
        let name = "kubernetes".try_into().expect("a name");
        let mut stream = TlsConnector::from(Arc::new(config))
            .connect(name, socket.connect(server).await?)
            .await?;
        let shown = stream
            .get_ref()
            .1
            .peer_certificates()
            .and_then(<[_]>::first);
        if shown.map(|certificate| incarnation_of(certificate)) != Some(current) {
            return Err(io::Error::other(
                "it is of another incarnation of the cluster",
            ));
        }
        incarnation::send(
            &mut stream,
            &Request {
                signing_request,
                incarnation: Some(current),
                slot: cluster.slot,
                witness,
            },
        )
        .await?;
        incarnation::receive::<Result<Reply, String>>(&mut stream)
            .await?
            .map_err(io::Error::other)
    };
    in_time(&format!("ask {server} for certificates"), TIMEOUT, asked).await
}

/// A server's side. Returns only if the listener fails.
pub async fn serve(layout: &Layout, cluster: &Cluster) -> io::Result<()> {
    let listener = TcpListener::bind((
        cluster.ranges.primary().unspecified(),
        cluster.ports().certificates,
    ))
    .await?;
    let callers =
        futures::stream::poll_fn(|context| listener.poll_accept(context).map(io::Result::ok));
    let served = callers.for_each_concurrent(AT_ONCE, |(stream, peer)| async move {
        if let Err(error) = in_time("respond", TIMEOUT, converse(layout, cluster, stream)).await {
            tracing::debug!(%peer, %error, "a caller for certificates went away");
        }
    });
    served.await;
    Err(io::Error::other("it accepts no more connections"))
}

async fn converse(layout: &Layout, cluster: &Cluster, stream: TcpStream) -> io::Result<()> {
    if channel::is_call(&stream).await? {
        return channel::accept(layout, cluster, stream).await;
    }
    if incarnation::is_exchange(&stream).await? {
        return incarnation::respond(layout, stream).await;
    }
    let config = identity(layout, "apiserver")?
        .server_config(ClientAuth::Required)
        .map_err(io::Error::other)?;
    let peer = stream.peer_addr()?.ip().to_canonical();
    let mut stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await?;
    let shown = stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(<[_]>::first)
        .map(|der| der.to_vec());
    let request = incarnation::receive(&mut stream).await?;
    let response = respond(layout, cluster, &shown.unwrap_or_default(), peer, request).await;
    incarnation::send(&mut stream, &response.map_err(|error| error.to_string())).await
}

async fn respond(
    layout: &Layout,
    cluster: &Cluster,
    shown: &[u8],
    peer: IpAddr,
    request: Request,
) -> Result<Reply> {
    let caller = Identity::of_certificate(shown).unwrap_or_default();
    if let Some(admission) = witness_admission(&caller.common_name, &caller.organizations) {
        // Unlike a worker, a witness cannot follow a restore: its data is of the earlier store.
        if incarnation_of(shown) != cluster.incarnation {
            return Err(Error::new(
                "this server is of another incarnation of the cluster",
            ));
        }
        if request.signing_request.is_some() {
            revoked::refuse(layout, shown).await?;
        }
        return respond_to_witness(layout, cluster, admission, peer, request).await;
    }
    let node = caller
        .common_name
        .strip_prefix("system:node:")
        .filter(|_| caller.organizations == ["system:nodes"]);
    let node = node.ok_or_else(|| Error::new(format!("{} is no node", caller.common_name)))?;
    if incarnation_of(shown) > cluster.incarnation
        || request
            .incarnation
            .is_some_and(|it| it != cluster.incarnation)
    {
        return Err(Error::new(
            "this server is of another incarnation of the cluster",
        ));
    }
    // A node behind NAT keeps the address that it got when it joined.
    let mut certified = Certificate::of_der(shown)
        .into_iter()
        .flat_map(|certificate| certificate.addresses);
    let peer = certified
        .find(|address| keelson_mesh::is_overlay_address(node, *address))
        .unwrap_or(peer);
    // It may have joined after the backup was taken.
    let follows = request.incarnation.is_some() && incarnation_of(shown) < cluster.incarnation;
    if request.incarnation.is_some() {
        incarnation::note_worker(
            layout,
            Server {
                address: peer,
                slot: request.slot,
            },
        );
    }
    let mut certificate = None;
    if let Some(pem) = request.signing_request {
        let known = api::client(layout)?.all::<Node>().find(node).await;
        let is_known = known
            .map_err(|error| Error::tried("find the node", error))?
            .is_some();
        if !is_known && revoked::covers(layout, shown).await? {
            return Ok(Reply {
                is_removed: true,
                ..Reply::default()
            });
        }
        if !is_known && !follows {
            return Err(Error::new(format!("the cluster has no node {node}"))
                .hint("join again with a new token"));
        }
        let subject = Subject {
            incarnation: request.incarnation.unwrap_or(0),
            ..Subject::of_node(node, peer)
        };
        certificate = Some(Authority::ensure(layout)?.sign_renewal(&pem, &subject, shown)?);
        // After signing: a revocation that comes between covers the new certificate, too.
        revoked::refuse(layout, shown).await?;
        tracing::info!(node, %peer, "renewed a worker's certificate");
    }
    reply(layout, cluster, certificate)
}

async fn respond_to_witness(
    layout: &Layout,
    cluster: &Cluster,
    admission: &str,
    peer: IpAddr,
    request: Request,
) -> Result<Reply> {
    let call = request
        .witness
        .ok_or_else(|| Error::new("the request is not a witness's"))?;
    let machine = Server {
        address: peer,
        slot: request.slot,
    };
    if !membership::reconcile(layout, admission, machine, call).await? {
        return Ok(Reply {
            is_removed: true,
            ..Reply::default()
        });
    }
    // A server tells these machines of a restore.
    incarnation::note_worker(layout, machine);
    let subject = Subject::of_witness(admission, peer, cluster.incarnation);
    let certificate = request
        .signing_request
        .map(|pem| Authority::ensure(layout)?.sign(&pem, &subject))
        .transpose()?;
    let mut servers: Vec<Server> = Server::own(cluster)
        .into_iter()
        .chain(servers::known(layout))
        .collect();
    servers.sort_unstable();
    Ok(Reply {
        servers,
        ..reply(layout, cluster, certificate)?
    })
}

fn reply(layout: &Layout, cluster: &Cluster, certificate: Option<String>) -> Result<Reply> {
    let (authorities, cluster_id) = (
        files::text(&layout.pki_file("ca", "crt"))?,
        incarnation::cluster_id(layout).ok(),
    );
    Ok(Reply {
        authorities,
        certificate,
        cluster_id,
        virtual_ip: cluster.virtual_ip,
        encryption: cluster.networking.encryption,
        ..Reply::default()
    })
}
