//! Shows which machines reach this one at WireGuard's UDP port, before the network is encrypted.
//!
//! VXLAN may hold that port, so no socket can listen there. The kernel notes the senders of the
//! trial datagrams instead, in a chain that runs after those of the machine's firewalls.

use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use keelson_mesh::PORT;
use keelson_nftables::fields::{Base, meta, th};
use keelson_nftables::{
    Batch, Chain, Data, Field, Hook, IpVersion, Rule, Set, Table, Verdict, dump,
};
use keelson_terminal::{Error, Result};

pub(super) const TABLE: &str = "keelson-reachability";
const PAYLOAD: [u8; 4] = *b"KLt1";
const AFTER_FIREWALLS: i32 = 300;
const MAX_SENDERS: u32 = 10_000;

fn table_and_set(own: IpAddr) -> (Table, Set) {
    let version = IpVersion::of(own);
    (
        Table::new(version.family(), TABLE),
        Set::new("senders", &[version.address_type()]).dynamic(MAX_SENDERS),
    )
}

/// Begins to note the senders, and forgets those of an earlier trial.
pub fn listen(own: IpAddr) -> Result<()> {
    let ((table, senders), mut batch) = (table_and_set(own), Batch::default());
    let chain = Chain::filter("input", Hook::Input, AFTER_FIREWALLS);
    let payload = Field::Payload {
        base: Base::Transport,
        offset: 8,
        length: PAYLOAD.len() as u32,
    };
    let trial = Rule::new()
        .is(meta::L4PROTO, nix::libc::IPPROTO_UDP as u8)
        .is(th::DPORT, PORT);
    let noted = trial.is(payload, Data::bytes(&PAYLOAD)).update(
        &senders,
        &[IpVersion::of(own).source()],
        &[],
        Duration::ZERO,
    );
    batch.clear_table(&table);
    batch.add_table(&table);
    batch.add_set(&table, &senders);
    batch.add_chain(&table, &chain);
    batch.add_rule(&table, &chain.name, &noted.verdict(Verdict::Drop));
    batch
        .commit()
        .map_err(|error| Error::tried("program nftables", error))
}

/// Sends a trial datagram to each of the peers.
pub fn send(own: IpAddr, peers: &[IpAddr]) -> Result<()> {
    let socket = UdpSocket::bind((own, 0))
        .map_err(|error| Error::tried(format!("send from {own}"), error))?;
    for peer in peers {
        // The peer reports a datagram that this machine's own firewall has refused.
        let _ = socket.send_to(&PAYLOAD, (*peer, PORT));
    }
    Ok(())
}

/// Ends the trial, and returns those of the peers from which nothing has arrived.
pub fn unheard(own: IpAddr, peers: &[IpAddr]) -> Result<Vec<IpAddr>> {
    let ((table, senders), mut batch) = (table_and_set(own), Batch::default());
    let failed = |error| Error::tried("read nftables", error);
    let heard = dump::elements(&table, &senders).map_err(failed)?;
    batch.clear_table(&table);
    batch.commit().map_err(failed)?;
    Ok(peers
        .iter()
        .copied()
        .filter(|peer| !heard.iter().any(|sender| sender.key == Data::from(*peer)))
        .collect())
}
