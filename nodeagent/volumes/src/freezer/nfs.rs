//! Pauses an NFS server by dropping the requests that come to its network namespace. TCP sends them
//! again afterwards.
//!
//! The server's threads are kernel threads, which no cgroup freezes. They finish the requests that
//! they have received, and nothing that depends on the replies can arrive. So the volume comes to
//! rest in a state that a power cut could have left.

use std::io;
use std::path::Path;
use std::time::Duration;

use keelson_nftables::fields::{Base, Field, meta};
use keelson_nftables::{
    Batch, Chain, Comparison, Hook, IpVersion, Rule, Table, Verdict, dump, priority,
};

use crate::kernel::in_network;

const TABLE: &str = "keelson-pause";
/// The maximum size of the IP and TCP headers. Packets up to this size are bare acknowledgements,
/// which must pass, or the server's threads would hang in sending their replies.
const MAX_HEADER_BYTES: u16 = 80;
/// How long the server's threads get to finish the requests that they are working on.
const SETTLING: Duration = Duration::from_millis(50);

fn version(is_ipv6: bool) -> IpVersion {
    if is_ipv6 {
        IpVersion::V6
    } else {
        IpVersion::V4
    }
}

fn is_paused(is_ipv6: bool) -> io::Result<bool> {
    Ok(dump::tables(version(is_ipv6).family())
        .map_err(io::Error::other)?
        .iter()
        .any(|name| name == TABLE))
}

pub fn set(namespace: &Path, is_ipv6: bool, is_frozen: bool) -> io::Result<()> {
    in_network(namespace, || {
        if is_paused(is_ipv6)? == is_frozen {
            return Ok(());
        }
        let (table, mut batch) = (
            Table::new(version(is_ipv6).family(), TABLE),
            Batch::default(),
        );
        batch.clear_table(&table);
        if is_frozen {
            let length = Field::Payload {
                base: Base::Network,
                offset: if is_ipv6 { 4 } else { 2 },
                length: 2,
            };
            let tcp = Rule::new().is(meta::L4PROTO, libc::IPPROTO_TCP as u8);
            batch.add_table(&table);
            batch.add_chain(
                &table,
                &Chain::filter("input", Hook::Input, priority::FILTER),
            );
            let with_data = tcp.compare(length, Comparison::Greater, MAX_HEADER_BYTES);
            batch.add_rule(&table, "input", &with_data.verdict(Verdict::Drop));
        }
        batch.commit().map_err(io::Error::other)?;
        std::thread::sleep(if is_frozen { SETTLING } else { Duration::ZERO });
        Ok(())
    })
}

/// Returns true if the server is paused, and has taken all requests from its sockets.
pub fn is_still(namespace: &Path, is_ipv6: bool) -> io::Result<bool> {
    in_network(namespace, || {
        let sockets = std::fs::read_to_string(format!(
            "/proc/thread-self/net/tcp{}",
            if is_ipv6 { "6" } else { "" }
        ))?;
        // The fifth column is `tx_queue:rx_queue` (proc_net(5)).
        let mut queues = sockets
            .lines()
            .skip(1)
            .filter_map(|line| line.split_whitespace().nth(4));
        Ok(is_paused(is_ipv6)? && queues.all(|queue| queue.ends_with(":00000000")))
    })
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_paused_server_gets_a_request_only_after_its_pause() -> io::Result<()> {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET)?;
        assert!(
            std::process::Command::new("ip")
                .args(["link", "set", "lo", "up"])
                .status()?
                .success()
        );
        let namespace = Path::new("/proc")
            .join(std::fs::read_link("/proc/thread-self")?)
            .join("ns/net");
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let (mut client, mut request) = (TcpStream::connect(listener.local_addr()?)?, [0; 200]);
        let mut server = listener.accept()?.0;

        client.write_all(&[1; 200])?;
        server.peek(&mut request)?;
        set(&namespace, false, true)?;
        assert!(!is_still(&namespace, false)?, "a request is waiting");
        server.read_exact(&mut request)?;
        client.write_all(&[2; 200])?;
        assert!(is_still(&namespace, false)?);

        set(&namespace, false, false)?;
        server.read_exact(&mut request)?;
        assert_eq!((request, is_still(&namespace, false)?), ([2; 200], false));
        Ok(())
    }
}
