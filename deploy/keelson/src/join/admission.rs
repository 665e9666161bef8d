//! The client of a server's join port, on the machine that joins.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use keelson_formats::release::Release;
use keelson_machine::cluster::{OfFamily, PerFamily, Server};
use keelson_machine::pki::SigningRequest;
use keelson_machine::{api, host};
use keelson_membership::join::line::{Claims, Request, Returning, Token};
use keelson_membership::join::pinned::fingerprint;
use keelson_membership::join::protocol::{PROTOCOL, Reply, TIMEOUT, Welcome, receive, send};
use keelson_membership::join::token::Role;
use keelson_membership::join::{pinned, reach};
use keelson_process::identity::TlsMaterial;
use keelson_process::{BoxError, VERSION};
use keelson_terminal::{Error, Result, output, retry};
use rustls::CertificateError;
use rustls::pki_types::ServerName;
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The listener closes for a moment when its supervisor takes up a new token.
const REOPENING: Duration = Duration::from_secs(1);
const REACHABLE: Duration = Duration::from_secs(10);

/// What came of it.
pub struct Asked {
    /// This machine's new key, which nobody else has.
    pub key: String,
    /// The cluster knows this machine by it.
    pub address: IpAddr,
    pub welcome: Welcome,
}

pub enum Failure {
    /// The server is not of the token's cluster, or not of this machine's.
    OtherCluster(Error),
    Other(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Other(error)
    }
}

/// What the machine wants to be.
#[derive(Clone, Copy)]
pub struct Kind {
    pub is_witness: bool,
    pub is_behind_nat: bool,
}

/// `from` are this machine's addresses, if the user named them.
pub async fn ask(
    server: &str,
    token: &Token,
    name: &str,
    from: Option<PerFamily<IpAddr>>,
    slot: u8,
    returning: Option<Returning>,
    Kind {
        is_witness,
        is_behind_nat,
    }: Kind,
) -> Result<Asked, Failure> {
    let mut stream = retry(REOPENING, REOPENING / 4, async || {
        secure(server, token, from).await
    })
    .await?;
    let address = stream
        .get_ref()
        .0
        .local_addr()
        .map_err(|error| Error::tried("read this machine's address", error))?
        .ip();
    let mut listeners = Vec::new();
    for port in reach::ports(Server { address, slot }, Role::Server) {
        // One that is taken has a listener already.
        listeners.extend(TcpListener::bind((address, port)).await);
    }
    let request = SigningRequest::new(name)?;
    let message = Request {
        protocol: PROTOCOL,
        release: Some(VERSION.to_owned()),
        claims: Claims::all(),
        id: token.id.clone(),
        secret: token.secret.clone(),
        node: name.to_owned(),
        address,
        now: jiff::Timestamp::now().as_second(),
        signing_request: request.pem,
        slot: Some(slot),
        returning,
        is_witness,
        is_behind_nat,
    };
    let spoken = async {
        send(&mut stream, &message).await?;
        receive::<Reply>(&mut stream).await
    };
    let response = timeout(TIMEOUT, spoken)
        .await
        .unwrap_or_else(|late| Err(late.into()));
    match response.map_err(|error| Error::tried(format!("speak with {server}"), error))? {
        Reply::Refused { why, what_to_do } => Err(Error::new(why).hint(what_to_do).into()),
        Reply::OtherCluster => Err(Failure::OtherCluster(Error::new(format!(
            "{server} is of another cluster"
        )))),
        Reply::Welcome(welcome) => {
            let authority = pinned::certificate(&welcome.authority)?;
            if fingerprint(&authority) != token.authority {
                return Err(Error::new(format!(
                    "{server} sent the certificate of another cluster"
                ))
                .into());
            }
            reach_server(&welcome).await?;
            check_release(&welcome, &request.key).await?;
            Ok(Asked {
                key: request.key,
                address: welcome.overlay_address.unwrap_or(address),
                welcome: *welcome,
            })
        }
    }
}

/// Refuses a cluster whose release does not mix with this one. Servers up to 0.7.0 neither check
/// that nor name their release, so their API is asked. A witness need not be able to reach it.
async fn check_release(welcome: &Welcome, key: &str) -> Result<()> {
    let Some(&server) = welcome
        .servers
        .first()
        .filter(|_| welcome.release.is_none())
    else {
        return Ok(());
    };
    let [ca, certificate, key] = [&*welcome.authority, &*welcome.certificate, key].map(Vec::from);
    let address = SocketAddr::new(server.address, server.ports().api);
    match release_at(address, &TlsMaterial { ca, certificate, key }).await {
        Ok(release) => release.step_between(Release::this()).map_or(Ok(()), |step| {
            let why = format!(
                "this machine has keelson {VERSION}, and the cluster {release}: only adjacent releases work together"
            );
            Err(Error::new(why)
                .hint(format!("upgrade the cluster to {step} first, or install the cluster's version here")))
        }),
        Err(_) if welcome.witness.is_some() => Ok(()),
        Err(error) => {
            Err(Error::tried("ask the cluster for its version", error)
                .hint("see `keelson status` there, and try again"))
        }
    }
}

async fn release_at(api: SocketAddr, identity: &TlsMaterial) -> Result<Release, BoxError> {
    let client = api::https(identity.client_config()?)
        .resolve(pinned::SERVER, api)
        .timeout(REACHABLE)
        .build()?;
    let response = client
        .get(format!("https://{}:{}/version", pinned::SERVER, api.port()))
        .send()
        .await?;
    let version: serde_json::Value =
        serde_json::from_slice(&response.error_for_status()?.bytes().await?)?;
    Ok(Release::of_kubernetes(
        version["gitVersion"]
            .as_str()
            .ok_or("its response has no gitVersion")?,
    ))
}

async fn reach_server(welcome: &Welcome) -> Result<()> {
    let Some(&server) = welcome.servers.first() else {
        return Ok(());
    };
    let mut ports = vec![server.ports().api, server.ports().api_grpc];
    ports.extend(
        welcome
            .overlay_address
            .iter()
            .flat_map(|_| [server.ports().certificates, keelson_mesh::RELAY_PORT]),
    );
    if welcome.server.is_some() {
        ports.extend([server.ports().store_client, server.ports().store_peer]);
    } else if welcome.witness.is_some() {
        ports = vec![server.ports().certificates, server.ports().store_peer];
    } else if welcome.servers.len() > 1
        && let Some(closed) = reach::closed(server, vec![server.ports().store_peer]).await
    {
        output::warn(format_args!(
            "Warning: fast failover needs the server {closed}, which this machine cannot reach."
        ));
    }
    match reach::closed(server, ports).await {
        Some(closed) => Err(
            Error::new(format!("this machine cannot reach the server {closed}"))
                .hint("open that in the server's firewall, and type the command again"),
        ),
        None => Ok(()),
    }
}

async fn secure(
    server: &str,
    token: &Token,
    from: Option<PerFamily<IpAddr>>,
) -> Result<TlsStream<TcpStream>, Failure> {
    let connector = TlsConnector::from(Arc::new(pinned::client(&token.authority)));
    let name = ServerName::try_from(pinned::SERVER).expect("a name");
    let secured = timeout(
        TIMEOUT,
        connector.connect(name, connect(server, from).await?),
    )
    .await;
    secured
        .unwrap_or_else(|late| Err(late.into()))
        .map_err(|error| distrusted(server, &error))
}

fn distrusted(server: &str, error: &std::io::Error) -> Failure {
    use CertificateError::{ExpiredContext, NotValidYetContext};
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(
            ExpiredContext { .. } | NotValidYetContext { .. },
        )) => {
            let now = jiff::Timestamp::now();
            Error::new(format!("the certificate of {server} is not valid by this machine's clock, which says {now:.0}"))
                .hint("let both machines follow a time server")
                .into()
        }
        Some(_) => Failure::OtherCluster(
            Error::new(format!(
                "{server} is not the cluster that the token is for: {error}"
            ))
            .hint("take address, port and token of one `keelson token create`"),
        ),
        None => Error::tried(format!("speak with {server}"), error)
            .hint("see `keelson status` there, and try again")
            .into(),
    }
}

async fn connect(server: &str, from: Option<PerFamily<IpAddr>>) -> Result<TcpStream> {
    let addresses = lookup_host(server).await.map_err(|error| {
        Error::tried(format!("find {server}"), error)
            .hint("write HOST:PORT, as `keelson token create` did")
    })?;
    let mut addresses: Vec<SocketAddr> = addresses.collect();
    addresses.retain(|address| from.is_none_or(|from| from.of(address.ip().family()).is_some()));
    // The family of the first --node-ip, or else IPv4, is the likelier to be the cluster's primary
    // one.
    addresses
        .sort_by_key(|address| address.is_ipv6() != from.is_some_and(|from| from.first.is_ipv6()));
    let mut why = Error::new(format!(
        "{server} has no address of the family of --node-ip"
    ))
    .hint("use the address that `keelson token create` printed, and a --node-ip of that family");
    for address in addresses {
        let connected = async {
            let socket = if address.is_ipv4() {
                TcpSocket::new_v4()
            } else {
                TcpSocket::new_v6()
            }?;
            let given = from.and_then(|from| from.of(address.ip().family()));
            let from = given.or_else(|| host::source_towards(address.ip()).filter(IpAddr::is_ipv6));
            from.map(|from| socket.bind(SocketAddr::new(from, 0)))
                .transpose()?;
            timeout(REACHABLE, socket.connect(address)).await?
        };
        why = match connected.await {
            Ok(stream) => return Ok(stream),
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => Error::new(format!(
                "the port of {server} is closed"
            ))
            .hint(
                "it is open while a token of that server is valid: if yours has expired or was revoked, make a new one \
                     there (sudo keelson token create); else open the port in its firewall",
            ),
            Err(error) => Error::tried(format!("reach {server}"), error)
                .hint("check the address, and that no firewall between the machines closes the port"),
        };
    }
    Err(why)
}
