//! What a pod listens on, from the kernel's tables of its network namespace (proc_net(5)).

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::net::IpAddr;

use keelson_grpc::node::inspection_server::Inspection;
use keelson_grpc::node::listeners_response::Listener;
use keelson_grpc::node::{ListenersRequest, ListenersResponse};
use nodeagent_runtime::Sandbox;
use nodeagent_runtime::handlers::{Handler, RUNC};
use tonic::{Request, Response, Status};

use super::quota::Kind;
use super::service::NodeService;

/// Each table with its protocol, and the state of a socket that waits.
const TABLES: [(&str, &str, &str); 4] = [
    ("tcp", "TCP", "0A"),
    ("tcp6", "TCP", "0A"),
    ("udp", "UDP", "07"),
    ("udp6", "UDP", "07"),
];
/// Lines that are read of a table. The kernel lists TCP's listeners before its connections.
const MAX_SOCKETS: usize = 4096;

#[tonic::async_trait]
impl Inspection for NodeService {
    async fn listeners(
        &self,
        request: Request<ListenersRequest>,
    ) -> Result<Response<ListenersResponse>, Status> {
        let sandbox = self.inspected(&request.into_inner().pod_uid).await?;
        let Some(pid) = self.context.runtime.process_in(&sandbox) else {
            return Ok(Response::new(ListenersResponse::default()));
        };
        let permit = self.quota.take(&sandbox.pod.namespace, Kind::Log)?;
        let reading = keelson_process::spawn_blocking(move || (read(pid), permit).0);
        let listeners = reading
            .await
            .map_err(|error| Status::internal(error.to_string()))??;
        Ok(Response::new(ListenersResponse { listeners }))
    }
}

impl NodeService {
    /// The node's own network is not the pod's to show, and a runtime with its own kernel keeps the
    /// pod's to itself.
    pub(super) async fn inspected(&self, uid: &str) -> Result<Sandbox, Status> {
        let sandbox = self
            .context
            .runtime
            .sandboxes_of_pod(uid)
            .into_iter()
            .find(|it| {
                it.ready && !it.host_network && Handler::of_record(&it.runtime).shim == RUNC
            });
        sandbox.ok_or_else(|| {
            Status::failed_precondition("the pod has no network namespace to inspect")
        })
    }
}

fn read(pid: u32) -> std::io::Result<Vec<Listener>> {
    let mut found = BTreeSet::new();
    for (table, protocol, state) in TABLES {
        let file = match std::fs::File::open(format!("/proc/{pid}/net/{table}")) {
            // A kernel without IPv6.
            Err(_) if table.ends_with('6') => continue,
            file => file?,
        };
        for line in BufReader::new(file).lines().take(MAX_SOCKETS) {
            found.extend(waiting(&line?, state).map(|(address, port)| (protocol, port, address)));
        }
    }
    let listener = |(protocol, port, address): (&str, u16, IpAddr)| Listener {
        protocol: protocol.to_owned(),
        address: address.to_string(),
        port: port.into(),
    };
    Ok(found.into_iter().map(listener).collect())
}

/// The local address of a line's socket, if it is in that state. Addresses are printed as 32-bit
/// words in the machine's byte order.
fn waiting(line: &str, state: &str) -> Option<(IpAddr, u16)> {
    let mut fields = line.split_whitespace().skip(1);
    let (address, port) = fields.next()?.split_once(':')?;
    fields.nth(1).filter(|found| *found == state)?;
    let word = |at: usize| {
        Some(
            u32::from_str_radix(address.get(at..at + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        )
    };
    let bytes = (0..address.len())
        .step_by(8)
        .map(word)
        .collect::<Option<Vec<_>>>()?
        .concat();
    let address = <[u8; 4]>::try_from(&*bytes)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(&*bytes).map(IpAddr::from));
    Some((
        address.ok()?.to_canonical(),
        u16::from_str_radix(port, 16).ok()?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_of_this_process_is_found() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = socket.local_addr().expect("an address").port().into();
        let own = Listener {
            protocol: "TCP".to_owned(),
            address: "127.0.0.1".to_owned(),
            port,
        };
        assert!(read(std::process::id()).expect("the tables").contains(&own));
        for line in [
            "",
            "sl local_address rem_address st",
            "0: é0000000:50 0:0 0A",
            "0: 0100007F:0050 0:0 01",
        ] {
            assert_eq!(waiting(line, "0A"), None, "{line}");
        }
    }
}
