//! Keeps this machine's certificates fresh.

use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use keelson_machine::cluster::networking::Encryption;
use keelson_machine::cluster::{Cluster, Followed, Layout, Mark, Network, servers};
use keelson_machine::pki::{Certificate, Pair, Pairs, SigningRequest, kubeconfig};
use keelson_machine::{files, host, pki};
use keelson_process::{Stamps, next_poll};
use keelson_terminal::{Error, Result, output, say};
use rand::seq::SliceRandom;
use tokio::sync::watch;

use super::report::{self, Report};
use super::{authorities, listener};
use crate::{incarnation, keys};

/// Short, and by the monotonic clock, so that a step in the change of the CA or a jump of the wall
/// clock is seen soon.
const ROUND: Duration = Duration::from_secs(3);
/// The poll interval of a server that is alone. It coincides with the supervisor's other polls.
const LONE_ROUND: Duration = Duration::from_secs(2);
/// After so many rounds all is said again: a Node may have been made anew, a log set aside.
const ROUNDS: u32 = 100;
const CA_WARNING: SignedDuration = SignedDuration::from_hours(24 * 365);

/// On a worker, this is the latest setting that any server has sent.
pub static ENCRYPTION_OF_SERVERS: LazyLock<watch::Sender<Option<Encryption>>> =
    LazyLock::new(Default::default);

/// Before a start: says what no renewal can put right.
pub fn check(layout: &Layout, cluster: &Cluster) -> Result<()> {
    let _pairs = Pairs::lock(layout)?;
    let Ok(ca) = Certificate::read(layout, "ca") else {
        return Ok(());
    };
    let now = Timestamp::now();
    if ca.ends.duration_since(now) < CA_WARNING {
        say!(
            "The cluster's CA is valid until {}. Change it: keelson certs ca add",
            ca.ends.strftime("%F")
        );
    }
    if cluster.is_server() {
        return Ok(());
    }
    let Certificate { begins, ends, .. } = Certificate::read(layout, &cluster.identity_name())?;
    if (begins..ends).contains(&now) {
        return Ok(());
    }
    let problem = format!(
        "this node's certificate is valid from {begins} to {ends}, and the clock says {now:.0}"
    );
    if cluster.is_autonomous() {
        // A machine without a battery gets the time through the uplink that it has to boot without.
        output::warn(format_args!(
            "Warning: {problem}. Until the two fit, the node runs the pods that it had."
        ));
        return Ok(());
    }
    Err(Error::new(problem).hint("set the clock; if it is right, join again with a new token"))
}

/// The supervisor's part; never returns.
pub async fn keep(layout: &Layout, cluster: &Cluster) {
    let listening = async {
        while cluster.is_server() && cluster.network == Network::Host {
            if let Err(error) = listener::serve(layout, cluster).await {
                tracing::error!(%error, "workers cannot renew their certificates here");
            }
            tokio::time::sleep(ROUND).await;
        }
    };
    tokio::join!(listening, rounds(layout));
}

async fn rounds(layout: &Layout) {
    let (mut followed, mut inputs) = (Followed::default(), Inputs::default());
    loop {
        let (mut reported, mut logged) = (None, None);
        for _ in 0..ROUNDS {
            // Without other servers, nobody changes the CA but a command here, which writes the
            // files too.
            if followed.current(layout).is_some_and(Cluster::is_alone) {
                next_poll(LONE_ROUND).await;
                if !inputs.may_have_changed(layout, Timestamp::now()) && logged.is_none() {
                    continue;
                }
            } else {
                tokio::time::sleep(ROUND).await;
            }
            let error = round(layout, &mut reported)
                .await
                .err()
                .map(|error| error.to_string());
            if error.is_some() && error != logged {
                tracing::warn!(error, "cannot keep the certificates and keys up to date");
            }
            logged = error;
        }
    }
}

/// What a round of the only server depends on: its files and the clock.
#[derive(Default)]
struct Inputs {
    files: Stamps,
    minute: i64,
}

impl Inputs {
    fn may_have_changed(&mut self, layout: &Layout, now: Timestamp) -> bool {
        // Whoever writes or removes a file by Keelson's rules changes its directory. An edit in
        // place waits for the next minute.
        let paths = [
            layout.cluster_file(),
            layout.pki(),
            layout.pki_file("ca", "crt"),
            layout.kubeconfig("admin"),
        ];
        let minute = now.as_second().div_euclid(60);
        let is_another_minute = std::mem::replace(&mut self.minute, minute) != minute;
        self.files.may_have_changed(paths) || is_another_minute
    }
}

async fn round(layout: &Layout, reported: &mut Option<Report>) -> Result<()> {
    // Read anew, or names that an `up` has just put into a certificate would be taken out again.
    let cluster = Cluster::demand(layout)?;
    // Neither may hold up the other.
    let renewed = renew(layout, &cluster, false).await;
    keys::follow(layout, &cluster).await.and(renewed)?;
    if cluster.is_witness {
        // Its report has gone with its call.
        return Ok(());
    }
    let report = report::of_this_machine(layout, &cluster)?;
    if reported.as_ref() != Some(&report) {
        report::send(layout, &cluster, &report).await?;
        *reported = Some(report);
    }
    Ok(())
}

/// Replaces the certificates that are due, or `all`.
pub async fn renew(layout: &Layout, cluster: &Cluster, all: bool) -> Result<()> {
    if cluster.is_server() {
        // Its own come first: with one that has ended the store cannot be asked.
        sign(layout, all)?;
        if !all {
            authorities::follow(layout).await?;
            sign(layout, false)?;
        }
        return Ok(());
    }
    let mut servers = server_addresses(layout);
    servers.shuffle(&mut rand::rng());
    let mut outcome = Err(Error::new("this machine knows no server").hint("run `keelson up`"));
    for server in servers {
        outcome = ask(layout, cluster, server, all).await;
        if outcome.is_ok() {
            break;
        }
        incarnation::inquire(layout, cluster).await;
    }
    outcome
}

fn server_addresses(layout: &Layout) -> Vec<SocketAddr> {
    servers::known(layout)
        .iter()
        .map(|server| SocketAddr::new(server.address, server.ports().certificates))
        .collect()
}

fn sign(layout: &Layout, all: bool) -> Result<()> {
    let pairs = Pairs::lock(layout)?;
    let cluster = Cluster::demand(layout)?;
    let address = cluster
        .address
        .unwrap_or_else(|| host::facts().host_address);
    pki::renew(
        &pairs,
        &cluster,
        &[address]
            .into_iter()
            .chain(cluster.second_address)
            .collect::<Vec<_>>(),
        all,
    )?;
    kubeconfig::write(
        layout,
        "admin",
        &format!("https://127.0.0.1:{}", cluster.ports().api),
        true,
    )
}

/// Marks the machine and fails, if a server says that it has been removed.
fn note_removal(layout: &Layout, is_removed: bool) -> Result<()> {
    if is_removed {
        Mark::Removed
            .set(layout)
            .and(Err(Mark::Removed.rejection()))
    } else {
        Ok(())
    }
}

async fn ask(layout: &Layout, cluster: &Cluster, socket: SocketAddr, anyway: bool) -> Result<()> {
    let node = &cluster.identity_name();
    let odd = || {
        Error::new(format!("{socket} sent no certificate that is valid now"))
            .hint("compare the machines' clocks")
    };
    let listener::Reply {
        authorities,
        cluster_id,
        virtual_ip,
        servers: listed,
        is_removed,
        encryption,
        ..
    } = listener::ask(layout, cluster, socket, None).await?;
    ENCRYPTION_OF_SERVERS.send_modify(|latest| *latest = encryption.max(*latest));
    note_removal(layout, is_removed)?;
    if !listed.is_empty() && listed != servers::known(layout) {
        servers::replace(layout, &listed, cluster.incarnation)?;
    }
    if cluster_id.is_some() {
        incarnation::Contacts::change(layout, |known| {
            (known.cluster_id, known.virtual_ip) = (cluster_id, virtual_ip)
        })?;
    }
    let current = incarnation::current(layout, cluster)?;
    let signer = Certificate::all(&authorities)
        .into_iter()
        .next()
        .ok_or_else(odd)?;
    Pairs::lock(layout).and_then(|_pairs| {
        files::write(&layout.pki_file("ca", "crt"), authorities.as_bytes(), 0o644)
    })?;
    let is_good = |certificate: &Certificate| {
        certificate.is_fresh(&signer, Timestamp::now())
            && certificate.incarnation == current
            && cluster
                .address
                .is_none_or(|address| certificate.addresses.contains(&address))
    };
    if !anyway && is_good(&Certificate::read(layout, node)?) {
        return Ok(());
    }
    let SigningRequest { key, pem } = SigningRequest::new(node)?;
    let listener::Reply {
        certificate,
        is_removed,
        ..
    } = listener::ask(layout, cluster, socket, Some(pem)).await?;
    note_removal(layout, is_removed)?;
    let certificate = certificate
        .filter(|pem| Certificate::all(pem).first().is_some_and(is_good))
        .ok_or_else(odd)?;
    Pairs::lock(layout)?.write(node, &Pair { certificate, key })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lone_server_has_a_round_only_after_a_change_of_its_files_or_of_the_minute() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let (layout, mut inputs) = (Layout::new(root.path()), Inputs::default());
        let mut rounds = |second| {
            let now = Timestamp::from_second(second).expect("a time");
            (0..10)
                .filter(|_| inputs.may_have_changed(&layout, now))
                .count()
        };
        assert_eq!([600, 659, 660, 0].map(&mut rounds), [2, 0, 1, 1]);
        files::write(&layout.pki_file("admin", "crt"), b"", 0o644)?;
        assert_eq!(rounds(0), 2);
        Ok(())
    }
}
