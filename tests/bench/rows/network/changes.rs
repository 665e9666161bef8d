//! From a pod's change to Ready until clients reach it: at the address of its Service, and by name.
//!
//! The pod is an object only, on a node that is an object only, so that nothing but the change
//! itself takes time. Its address is that of the real node, where this process listens.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Method;
use keelson_harness::Result;
use serde_json::{Value, json};

use super::NAMESPACE;
use crate::connection::{Connection, Server};
use crate::inside::inside;
use crate::load::{milliseconds, percentile};
use crate::rows::schedule::make_node;
use crate::table::Table;

const ROUNDS: usize = 20;
const TIMEOUT: Duration = Duration::from_secs(120);
/// Between two polls: the kernel refuses no more than a thousand times a second, and what is
/// measured needs the CPUs too.
const PAUSE: Duration = Duration::from_millis(2);
const PORT: u16 = 8099;
const NAMES: &str = "10.96.0.10:53";

/// Where a client stands, and what it asks for.
struct Client {
    node: PathBuf,
    listener: TcpListener,
    target: SocketAddr,
    /// About the address of the headless Service.
    question: Vec<u8>,
}

/// When a change was seen first.
struct Seen {
    reached: Instant,
    named: Instant,
}

/// Beside so many other Services.
pub async fn measure(
    server: &Server,
    node: &Path,
    services: usize,
    table: &mut Table,
) -> Result<()> {
    let mut connection = server.connect().await?;
    // A node that says nothing for a while counts as lost, so each measurement has its own.
    let name = format!("changing-{services}");
    make_node(&mut connection, &name).await?;
    let address = address_of_the_real_node(&mut connection).await?;
    let client = Arc::new(Client {
        node: node.to_owned(),
        listener: inside(node, || Ok(TcpListener::bind((address, PORT))?))?,
        target: SocketAddr::new(make_objects(&mut connection, &name).await?, 80),
        question: question(&["headless-", &name].concat()),
    });
    client.listener.set_nonblocking(true)?;
    let (mut reached, mut named) = (Vec::new(), Vec::new());
    for round in 0..=ROUNDS {
        let begin = Instant::now();
        let seen = change(&mut connection, &client, &name, address, true).await?;
        // The first round also waits for all that was made before.
        if round > 0 {
            reached.push(seen.reached.duration_since(begin));
            named.push(seen.named.duration_since(begin));
        }
        change(&mut connection, &client, &name, address, false).await?;
    }
    for (what, times) in [
        ("its Service leads to it", &mut reached),
        ("its name does", &mut named),
    ] {
        let (median, late) = (percentile(times, 50), percentile(times, 99));
        let text = format!(
            "median {:.1} ms, p99 {:.1} ms",
            milliseconds(median),
            milliseconds(late)
        );
        table.add(
            format!("a pod becomes Ready until {what}, {services} Services"),
            text,
        );
    }
    let pod = format!("/api/v1/namespaces/{NAMESPACE}/pods/{name}?gracePeriodSeconds=0");
    for path in [pod, format!("/api/v1/nodes/{name}")] {
        connection.call(Method::DELETE, &path, Bytes::new()).await?;
    }
    Ok(())
}

async fn address_of_the_real_node(connection: &mut Connection) -> Result<IpAddr> {
    let node: Value = serde_json::from_slice(
        &connection
            .call(Method::GET, "/api/v1/nodes/node-1", Bytes::new())
            .await?,
    )?;
    let addresses = node["status"]["addresses"]
        .as_array()
        .ok_or("a node has addresses")?;
    let address = addresses
        .iter()
        .find(|address| address["type"] == "InternalIP");
    Ok(address
        .and_then(|address| address["address"].as_str())
        .ok_or("a node has an InternalIP")?
        .parse()?)
}

/// The pod, a Service that balances and one that only names. Returns the first one's address.
async fn make_objects(connection: &mut Connection, name: &str) -> Result<IpAddr> {
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "labels": { "app": name } },
        "spec": { "nodeName": name, "containers": [{ "name": "c", "image": "none" }] } });
    connection
        .call(
            Method::POST,
            &format!("/api/v1/namespaces/{NAMESPACE}/pods"),
            pod.to_string(),
        )
        .await?;
    let path = format!("/api/v1/namespaces/{NAMESPACE}/services");
    let mut service = json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": name },
        "spec": { "selector": { "app": name }, "ports": [{ "port": 80, "targetPort": PORT }] } });
    let made: Value = serde_json::from_slice(
        &connection
            .call(Method::POST, &path, service.to_string())
            .await?,
    )?;
    service["metadata"]["name"] = format!("headless-{name}").into();
    service["spec"]["clusterIP"] = "None".into();
    connection
        .call(Method::POST, &path, service.to_string())
        .await?;
    Ok(made["spec"]["clusterIP"]
        .as_str()
        .ok_or("a Service has an address")?
        .parse()?)
}

/// Makes the pod Ready, or no longer, and waits until clients notice.
async fn change(
    connection: &mut Connection,
    client: &Arc<Client>,
    name: &str,
    address: IpAddr,
    ready: bool,
) -> Result<Seen> {
    let looking = {
        let client = client.clone();
        tokio::task::spawn_blocking(move || client.wait_until(ready))
    };
    let now = jiff::Timestamp::now()
        .round(jiff::Unit::Second)?
        .to_string();
    let condition = json!({ "type": "Ready", "status": if ready { "True" } else { "False" }, "lastTransitionTime": now });
    let status = json!({ "status": { "phase": "Running", "podIP": address, "podIPs": [{ "ip": address }],
        "conditions": [condition] } });
    let path = format!("/api/v1/namespaces/{NAMESPACE}/pods/{name}/status");
    let (code, body) = connection
        .attempt(
            Method::PATCH,
            &path,
            "application/merge-patch+json",
            status.to_string(),
        )
        .await?;
    if code != 200 {
        return Err(format!("{path}: {code} {}", String::from_utf8_lossy(&body)).into());
    }
    looking.await?
}

impl Client {
    fn wait_until(&self, wanted: bool) -> Result<Seen> {
        inside(&self.node, || {
            let socket = UdpSocket::bind("0.0.0.0:0")?;
            socket.connect(NAMES)?;
            socket.set_read_timeout(Some(Duration::from_secs(1)))?;
            let until = Instant::now() + TIMEOUT;
            let (mut reached, mut named) = (None, None);
            loop {
                while self.listener.accept().is_ok() {}
                if reached.is_none() && is_reached(self.target)? == wanted {
                    reached = Some(Instant::now());
                }
                if named.is_none() && is_named(&socket, &self.question) == wanted {
                    named = Some(Instant::now());
                }
                if let (Some(reached), Some(named)) = (reached, named) {
                    return Ok(Seen { reached, named });
                }
                if Instant::now() > until {
                    let seen =
                        [("its address", reached), ("its name", named)].map(|(what, seen)| {
                            match seen {
                                Some(_) => format!("{what} follows"),
                                None => format!("{what} does not"),
                            }
                        });
                    let change = if wanted {
                        "is Ready"
                    } else {
                        "is not Ready any more"
                    };
                    return Err(
                        format!("a pod {change} for {TIMEOUT:?}: {}", seen.join(", ")).into(),
                    );
                }
                std::thread::sleep(PAUSE);
            }
        })
    }
}

/// A Service without endpoints refuses at once.
fn is_reached(target: SocketAddr) -> Result<bool> {
    match TcpStream::connect_timeout(&target, Duration::from_secs(1)) {
        Ok(_) => Ok(true),
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::ConnectionRefused | ErrorKind::TimedOut
            ) =>
        {
            Ok(false)
        }
        Err(error) => Err(format!("connect to {target}: {error}").into()),
    }
}

/// Whether the response holds an address. No response is none.
fn is_named(socket: &UdpSocket, question: &[u8]) -> bool {
    const SAMPLES: usize = 7;
    let mut response = [0; 512];
    let asked = socket
        .send(question)
        .and_then(|_| socket.recv(&mut response));
    asked.is_ok_and(|length| length > SAMPLES && response[SAMPLES] > 0)
}

/// For the IPv4 address of a Service of this name (RFC 1035).
fn question(service: &str) -> Vec<u8> {
    let mut packet = vec![0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in [service, NAMESPACE, "svc", "cluster", "local"] {
        packet.push(label.len() as u8);
        packet.extend(label.bytes());
    }
    packet.extend([0, 0, 1, 0, 1]);
    packet
}
