//! The statements that this machine has accepted, the oldest first.
//!
//! Earlier ones stay, for a machine that was away and trusts only the CA that has signed one of
//! those.

use std::path::{Path, PathBuf};

use keelson_machine::cluster::{Cluster, Layout, Server, servers};
use keelson_machine::files;
use keelson_machine::pki::{Pairs, kubeconfig};
use keelson_process::identity::incarnation::Component;
use keelson_process::identity::signature::Authorities;
use keelson_terminal::{Error, Result};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::sync::Notify;

use super::statement::Statement;
use super::{Contacts, Signed};

const NAME: &str = "incarnations.json";
pub(super) const MAX_STATEMENTS: usize = 32;
/// The most servers that are accepted from a peer that names them without a signature.
const MAX_HINTS: usize = 8;

/// This process has accepted a statement.
pub static NEWS: Notify = Notify::const_new();

#[derive(Serialize, Deserialize)]
struct File {
    statements: Vec<Signed>,
    /// Signatures do not show damage: their CA may have been retired since.
    sha256: String,
}

fn checksum(statements: &[Signed]) -> String {
    hex::encode(Sha256::digest(
        serde_json::to_vec(statements).expect("texts are always JSON"),
    ))
}

/// The second takes what a full disk does not: a server must stop all the same.
fn paths(layout: &Layout) -> [PathBuf; 2] {
    [
        layout.configuration().join(NAME),
        layout.runtime().join(NAME),
    ]
}

/// Outside the configuration, which is moved away for a restore.
fn highest_file(layout: &Layout) -> PathBuf {
    layout.state().join("highest-incarnation")
}

fn read(path: &Path) -> Result<Vec<Signed>> {
    let text = match std::fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        read => read.map_err(|error| Error::file("read", path, error))?,
    };
    let file = serde_json::from_slice::<File>(&text)
        .ok()
        .filter(|file| file.sha256 == checksum(&file.statements));
    file.map(|file| file.statements).ok_or_else(|| {
        Error::new(format!("{} is damaged", path.display()))
            .hint("copy it from another machine of the cluster, or from a backup")
    })
}

fn last(statements: &[Signed]) -> u64 {
    statements.last().map_or(0, Signed::incarnation)
}

pub fn statements(layout: &Layout) -> Result<Vec<Signed>> {
    let [durable, volatile] = paths(layout).map(|path| read(&path));
    let (durable, volatile) = (durable?, volatile.unwrap_or_default());
    Ok(if last(&volatile) > last(&durable) {
        volatile
    } else {
        durable
    })
}

/// Adds those that are later than all that this machine has. With none, it moves to the disk what
/// that had no room for.
pub fn append(layout: &Layout, mut new: Vec<Signed>) -> Result<()> {
    let _alone = Pairs::lock(layout)?;
    let mut statements = statements(layout)?;
    new.sort_by_key(Signed::incarnation);
    for signed in new {
        if signed.incarnation() > last(&statements) {
            statements.push(signed);
        }
    }
    if statements.is_empty() {
        return Ok(());
    }
    statements.drain(..statements.len().saturating_sub(MAX_STATEMENTS));
    let highest = last(&statements).max(highest_seen(layout));
    let text = serde_json::to_vec_pretty(&File {
        sha256: checksum(&statements),
        statements,
    })
    .expect("always JSON");
    let [durable, volatile] = paths(layout);
    if let Err(error) = files::write(&durable, &text, 0o600) {
        return files::write(&volatile, &text, 0o600).and(Err(error));
    }
    // It only matters to a restore on this machine after its clock was set back.
    let _ = files::write(&highest_file(layout), highest.to_string().as_bytes(), 0o600);
    files::remove(&volatile)
}

/// For a machine that becomes part of a cluster anew, whatever it was part of before.
pub fn forget(layout: &Layout) -> Result<()> {
    paths(layout)
        .iter()
        .try_for_each(|path| files::remove(path))?;
    Contacts::remove(layout)
}

/// Returns the highest incarnation of any cluster that was below this root.
pub fn highest_seen(layout: &Layout) -> u64 {
    files::text(&highest_file(layout))
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(0)
}

/// The incarnation that this machine belongs to. That is its store's, or on a worker the latest
/// that it has heard of.
pub fn current(layout: &Layout, cluster: &Cluster) -> Result<u64> {
    if cluster.has_store() {
        return Ok(cluster.incarnation);
    }
    let certificate =
        std::fs::read(layout.pki_file(&cluster.node_names()[0], "crt")).unwrap_or_default();
    Ok(last(&statements(layout)?)
        .max(Component::of_pem(&certificate).map_or(0, |own| own.incarnation)))
}

/// The incarnation that has superseded this server or witness.
pub fn successor(layout: &Layout, cluster: &Cluster) -> Result<Option<Statement>> {
    let latest = statements(layout)?.last().and_then(Signed::read);
    Ok(latest.filter(|latest| cluster.has_store() && latest.incarnation > cluster.incarnation))
}

/// Before a start. A server would sign itself certificates of an incarnation that has never begun.
pub fn check(layout: &Layout, cluster: &Cluster) -> Result<()> {
    let statements = statements(layout)?;
    let is_stated = statements
        .iter()
        .any(|signed| signed.incarnation() == cluster.incarnation);
    if cluster.incarnation == 0 || is_stated || statements.len() == MAX_STATEMENTS {
        return Ok(());
    }
    let (named, listed) = (layout.cluster_file(), layout.configuration().join(NAME));
    let (named, listed, number) = (named.display(), listed.display(), cluster.incarnation);
    Err(Error::new(format!("{named} names the incarnation {number}, which {listed} lacks"))
        .hint("one of the two is damaged or missing; compare them with those of another server or of a backup"))
}

/// Accepts what a peer has sent, as far as it is later than what this machine knows and a CA that
/// it trusts has signed it. `hints` are the servers that the peer works with. They need no
/// signature, since a worker checks the certificate of each.
pub fn learn(layout: &Layout, mut heard: Vec<Signed>, hints: &[Server]) -> Result<()> {
    let cluster = Cluster::demand(layout)?;
    let known = last(&statements(layout)?).max(current(layout, &cluster)?);
    heard.truncate(MAX_STATEMENTS);
    heard.retain(|signed| signed.incarnation() > known);
    if heard.is_empty() {
        return Ok(());
    }
    let authorities = Authorities::new(files::text(&layout.pki_file("ca", "crt"))?.as_bytes());
    let authorities = authorities.map_err(|error| Error::tried("read the cluster's CAs", error))?;
    heard.retain(|signed| signed.is_by(&authorities));
    let Some(latest) = heard
        .iter()
        .filter_map(Signed::read)
        .max_by_key(|it| it.incarnation)
    else {
        return Ok(());
    };
    tracing::warn!(incarnation = latest.incarnation, "the cluster was {latest}");
    let former = servers::known(layout);
    let noted = Contacts::change(layout, |contacts| {
        contacts.tell(former.into_iter().chain(contacts.workers.clone()))
    });
    if !cluster.has_store() {
        // Before the statement: once that is kept, nothing would make the worker take this step
        // again.
        let mut servers = latest.servers;
        servers.extend(
            hints
                .iter()
                .take(MAX_HINTS)
                .filter(|hint| !servers.contains(hint))
                .collect::<Vec<_>>(),
        );
        servers::remember(layout, &servers, latest.incarnation)?;
        kubeconfig::write_for_components(layout, &cluster, &servers::known(layout))?;
    }
    let appended = append(layout, heard);
    if last(&statements(layout)?) > known {
        NEWS.notify_one();
    }
    appended.and(noted)
}

#[cfg(test)]
mod tests {
    use keelson_machine::cluster::{Joined, Network};
    use keelson_machine::pki;
    use keelson_machine::pki::{Authority, Pair};

    use super::*;
    use crate::incarnation::Cause;

    fn at(last: u8) -> Server {
        Server {
            address: [192, 0, 2, last].into(),
            slot: 0,
        }
    }

    fn signed(layout: &Layout, incarnation: u64) -> Result<Signed> {
        Statement {
            incarnation,
            cause: Cause::Restore,
            began: 0,
            servers: vec![at(incarnation as u8)],
        }
        .sign(layout)
    }

    #[test]
    fn only_the_cas_key_supersedes_a_server_and_damage_does_not_bring_it_back() -> Result<()> {
        let roots = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let [own, other] = roots.each_ref().map(|root| Layout::new(root.path()));
        let cluster = Cluster::new(0, Network::Host, 1, 1, PathBuf::new());
        cluster.save(&own)?;
        pki::ensure(&own, &cluster, &[])?;
        Authority::ensure(&other)?;
        let of_a_stranger = signed(&other, 9)?;
        let node: Pair = Pairs::lock(&own)?.read("node-1")?;
        Pairs::lock(&other)?.write("ca", &node)?;
        let changed = serde_json::to_string(&signed(&own, 8)?)
            .expect("JSON")
            .replacen(":8,", ":9,", 1);
        learn(
            &own,
            vec![
                of_a_stranger,
                signed(&other, 9)?,
                serde_json::from_str(&changed).expect("JSON"),
            ],
            &[],
        )?;
        assert_eq!(successor(&own, &cluster)?, None);

        learn(&own, vec![signed(&own, 7)?, signed(&own, 5)?], &[])?;
        assert_eq!(successor(&own, &cluster)?.map(|it| it.incarnation), Some(7));
        assert!(
            check(
                &own,
                &Cluster {
                    incarnation: 8,
                    ..cluster.clone()
                }
            )
            .is_err()
        );
        let file = &paths(&own)[0];
        let whole = std::fs::read(file).expect("written");
        for index in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[index] ^= 1;
            std::fs::write(file, damaged).expect("written");
            assert!(
                successor(&own, &cluster).is_err_and(|error| error.to_string().contains(NAME)),
                "{index}"
            );
        }
        Ok(())
    }

    #[test]
    fn a_worker_follows_the_latest_incarnation_and_never_goes_back() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let (layout, mut cluster) = (
            Layout::new(root.path()),
            Cluster::new(0, Network::Host, 1, 0, PathBuf::new()),
        );
        cluster.joined = Some(Joined {
            node: "blue".into(),
            api: String::new(),
            members: None,
        });
        cluster.save(&layout)?;
        Authority::ensure(&layout)?;
        servers::remember(&layout, &[at(1)], 0)?;
        learn(&layout, vec![signed(&layout, 7)?], &[at(7), at(70)])?;
        learn(&layout, vec![signed(&layout, 5)?], &[at(50)])?;
        servers::remember(&layout, &[at(1)], 0)?;
        assert_eq!(
            (current(&layout, &cluster)?, servers::known(&layout)),
            (7, vec![at(7), at(70)])
        );
        assert_eq!(
            (
                Contacts::load(&layout).untold,
                successor(&layout, &cluster)?
            ),
            (vec![at(1)], None)
        );
        Ok(())
    }
}
