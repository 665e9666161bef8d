//! The lives of a cluster. A restore or a recovery begins a new incarnation, which supersedes all
//! earlier ones.
//!
//! An incarnation's [`number`] is in the certificate of every component, so components of two
//! incarnations cannot connect (`keelson_process::identity::incarnation`). That it has begun is a
//! [`statement`] with the CA's signature, which every machine keeps ([`record`]) and passes on
//! ([`exchange`], [`gossip`]). A worker that hears of a later incarnation follows it, and a server
//! stops.

mod contacts;
mod exchange;
mod gossip;
pub mod number;
mod record;
mod revocations;
mod statement;
pub mod superseded;
mod survey;

pub use contacts::{Contacts, note_worker};
pub use exchange::{is_exchange, receive, respond, send};
pub use gossip::{inquire, inquire_before_start, keep, listen, machine_of, tell_others};
use jiff::Timestamp;
use keelson_machine::cluster::{Cluster, Layout, Server, servers};
use keelson_machine::files;
use keelson_terminal::Result;
pub use record::{append, check, current, forget, highest_seen, statements, successor};
pub use revocations::revocations_of;
use sha2::{Digest, Sha256};
use statement::Statement;
pub use statement::{Cause, Signed};
pub use survey::{Serving, survey};

use crate::keys;

/// Writes down that this server begins the cluster's incarnation. It counts when the caller has
/// saved `cluster`.
pub fn begin(layout: &Layout, cluster: &Cluster, cause: Cause, former: Vec<Server>) -> Result<()> {
    let own = Server::own(cluster);
    Contacts::change(layout, |contacts| {
        contacts.tell(former.into_iter().chain(contacts.workers.clone()));
        contacts.untold.retain(|machine| Some(*machine) != own);
        contacts.must_list_nodes = true;
    })?;
    let (began, servers) = (Timestamp::now().as_second(), own.into_iter().collect());
    let statement = Statement {
        incarnation: cluster.incarnation,
        cause,
        began,
        servers,
    };
    record::append(layout, vec![statement.sign(layout)?])?;
    // The records of members belong to the store that was.
    files::remove(&layout.configuration().join("members"))?;
    servers::replace(layout, &[], cluster.incarnation)
}

/// Tells a cluster from all others through every restore and rotation. Only a server can work it
/// out.
pub fn cluster_id(layout: &Layout) -> Result<String> {
    let secret = keys::sealing_secret(layout)?;
    Ok(hex::encode(
        &Sha256::digest(format!("the ID of a Keelson cluster\0{}", secret.trim()))[..16],
    ))
}
