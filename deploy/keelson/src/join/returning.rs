//! A machine that has been in the cluster joins it again, and keeps its volumes and images: after a
//! restore or a recovery, after a rotation of the CA that it has missed, or after it was removed.

use std::net::SocketAddr;

use keelson_machine::cluster::{Cluster, Layout, Mark, Network, Server, servers};
use keelson_machine::files;
use keelson_machine::store::records;
use keelson_membership::incarnation;
use keelson_membership::incarnation::{Contacts, Signed};
use keelson_membership::join::line::{Returning, Token};
use keelson_membership::join::pinned;
use keelson_membership::join::protocol::Welcome;
use keelson_terminal::{Error, Result};

/// The machine as it is before the join.
pub struct Former {
    pub cluster: Cluster,
    pub told: Returning,
    cluster_id: Option<String>,
    /// The latest incarnation that it has heard of.
    latest: u64,
    trusts_token: bool,
    /// A worker may take any cluster that it finds at the address of one of its servers.
    knows_address: bool,
    is_superseded: bool,
    is_marked: bool,
}

/// What becomes of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Return {
    /// A server that lacks nothing.
    Unchanged,
    /// A server or a witness whose member is still in the store. A server gets the cluster's
    /// present keys.
    WithItsStore,
    /// A worker, or a server or a witness with a new member.
    Anew,
}

impl Former {
    pub fn read(layout: &Layout, cluster: Cluster, address: &str, token: &Token) -> Result<Former> {
        let is_at_address = |server: &Server| {
            address == SocketAddr::new(server.address, server.ports().join).to_string()
        };
        let knows_address =
            !cluster.has_store() && servers::known(layout).iter().any(is_at_address);
        let cluster_id = match cluster.is_server() {
            true => incarnation::cluster_id(layout).ok(),
            false => Contacts::load(layout).cluster_id,
        };
        // The join replaces a record that is damaged.
        let heard = incarnation::statements(layout)
            .unwrap_or_default()
            .last()
            .map_or(0, Signed::incarnation);
        let told = Returning {
            cluster_id: cluster_id.clone().filter(|_| !knows_address),
            incarnation: cluster.incarnation,
            members: records::member_ids(layout, &cluster),
        };
        let former = Former {
            told,
            cluster_id,
            latest: heard.max(cluster.incarnation),
            trusts_token: pinned::is_trusted(layout, &token.authority),
            knows_address,
            is_superseded: cluster.has_store() && heard > cluster.incarnation,
            is_marked: Mark::Removed.is_set(layout) || Mark::Joining.is_set(layout),
            cluster,
        };
        let may_belong = former.trusts_token || former.knows_address || former.cluster_id.is_some();
        let may_return = may_belong && former.cluster.network == Network::Host;
        if may_return {
            Ok(former)
        } else {
            Err(former.of_another_cluster(layout))
        }
    }

    /// It keeps its name, by which its volumes are found. A restored server may have taken that of
    /// a superseded one.
    pub fn name(&self, given: Option<&String>) -> Result<String> {
        let own = self.cluster.machine_name();
        match given.filter(|given| **given != own) {
            None => Ok(own),
            Some(given) if self.is_superseded => Ok(given.clone()),
            Some(_) => Err(Error::new(format!(
                "this machine is the node {own} of the cluster, and keeps its name"
            ))
            .hint(leave(&own))),
        }
    }

    /// A witness must not keep a node's files or a server's keys, and its member cannot become a
    /// server's.
    pub fn refuse_other_role(&self, as_witness: bool) -> Result<()> {
        let why = match (self.cluster.is_witness, as_witness) {
            (true, false) => "this machine is a witness, and can join again only with --witness",
            (false, true) => "this machine is a node, and cannot be a witness too",
            _ => return Ok(()),
        };
        Err(Error::new(why).hint(leave(&self.cluster.machine_name())))
    }

    /// A server whose join was cut short has all that it needs, and the cluster may be waiting for
    /// its vote.
    pub fn can_do_without_asking(&self) -> bool {
        self.cluster.joined.is_some() && self.is_in_order()
    }

    fn is_in_order(&self) -> bool {
        self.cluster.is_server() && self.trusts_token && !self.is_superseded && !self.is_marked
    }

    pub fn of_another_cluster(&self, layout: &Layout) -> Error {
        match &self.cluster.joined {
            Some(joined) => Error::new(format!(
                "this machine is the node {} of another cluster",
                joined.node
            ))
            .hint(leave(&joined.node)),
            None => Error::new(format!(
                "there is a cluster of this machine's own below {}",
                layout.root().display()
            ))
            .hint("remove it first, with all that is in it: keelson down --purge"),
        }
    }

    /// Nothing has been changed when this fails.
    pub fn decide(&self, layout: &Layout, welcome: &Welcome) -> Result<Return> {
        let is_same = self
            .cluster_id
            .as_ref()
            .zip(welcome.cluster_id.as_ref())
            .map(|(own, other)| own == other);
        if !(is_same.unwrap_or(self.trusts_token) || self.knows_address) {
            return Err(self.of_another_cluster(layout));
        }
        if is_same != Some(false) && welcome.incarnation < self.latest {
            return Err(Error::new("that server is of an earlier incarnation of the cluster than this machine knows of").hint(
                "join a server of the cluster as it was last restored or recovered; to go on from that server's data instead, \
                 type there: keelson down; keelson store recover --force",
            ));
        }
        if let Some(witness) = &welcome.witness {
            return Ok(if witness.has_member {
                Return::WithItsStore
            } else {
                Return::Anew
            });
        }
        let Some(server) = &welcome.server else {
            return match self.cluster.is_server() {
                true => Err(
                    Error::new("this machine was a server, and the token is a worker's")
                        .hint("make one with `keelson token create --role server`"),
                ),
                false => Ok(Return::Anew),
            };
        };
        if !server.has_member {
            return Ok(Return::Anew);
        }
        let has_the_cas =
            files::text(&layout.pki_file("ca", "crt")).is_ok_and(|own| own == welcome.authority);
        match self.is_in_order() && has_the_cas {
            true if self.cluster.joined.is_none() => Err(Error::new(
                "this is a cluster of this machine's own, and it is in order here",
            )
            .hint("start it with `keelson up`")),
            true => Ok(Return::Unchanged),
            false => Ok(Return::WithItsStore),
        }
    }
}

fn leave(node: &str) -> String {
    format!(
        "take it out first: `keelson node remove {node}` on a server there, then `keelson down --purge` here"
    )
}
