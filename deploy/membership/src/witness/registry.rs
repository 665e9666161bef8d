//! The witnesses that a token has admitted: one key of the store, outside of what the API serves.

use keelson_grpc::etcdserverpb::Member;
use keelson_machine::cluster::{Cluster, Layout, Server, url};
use keelson_machine::store::{is_witness, key};
use keelson_terminal::{Error, Result};
use serde::{Deserialize, Serialize};

pub(crate) const KEY: &str = "/keelson/witnesses";
const MAX_WITNESSES: usize = 16;
const ATTEMPTS: usize = 5;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witness {
    pub name: String,
    /// A random ID that its certificates carry. It keeps a removed witness from passing for a later
    /// one of the same name.
    pub admission: String,
    pub incarnation: u64,
    pub machine: Server,
    /// The names of the CAs that it trusts, and the date on which its certificate ends, as it last
    /// reported them.
    pub certificates: Option<(String, String)>,
}

impl Witness {
    pub fn peer_url(&self) -> String {
        url(self.machine.address, self.machine.ports().store_peer)
    }

    /// Whether the member is this witness's. A member has a name only after it has started, and a
    /// repair changes its ID.
    pub fn owns(&self, member: &Member) -> bool {
        match member.client_ur_ls.is_empty() {
            true => member.peer_ur_ls.contains(&self.peer_url()),
            false => is_witness(member) && member.name == self.name,
        }
    }
}

async fn read(layout: &Layout) -> Result<(Vec<Witness>, i64)> {
    let what = "read the list of witnesses";
    let Some((json, revision)) = key::get(layout, KEY, what).await? else {
        return Ok((Vec::new(), 0));
    };
    let mut witnesses: Vec<Witness> =
        serde_json::from_slice(&json).map_err(|error| Error::tried(what, error))?;
    // A restored or recovered store lists the witnesses of the store that it supersedes.
    let incarnation = Cluster::demand(layout)?.incarnation;
    witnesses.retain(|witness| witness.incarnation == incarnation);
    Ok((witnesses, revision))
}

pub async fn all(layout: &Layout) -> Result<Vec<Witness>> {
    Ok(read(layout).await?.0)
}

pub async fn named(layout: &Layout, name: &str) -> Result<Option<Witness>> {
    Ok(all(layout)
        .await?
        .into_iter()
        .find(|witness| witness.name == name))
}

/// Returns the ID of the new admission, which replaces any of the same name or address.
pub async fn admit(
    layout: &Layout,
    name: &str,
    machine: Server,
    incarnation: u64,
) -> Result<String> {
    let admission = hex::encode(rand::random::<[u8; 16]>());
    let new = Witness {
        name: name.to_owned(),
        admission,
        incarnation,
        machine,
        certificates: None,
    };
    let replace = |all: &mut Vec<Witness>| {
        all.retain(|witness| witness.name != name && witness.machine != machine);
        all.push(new.clone());
    };
    change(layout, replace).await?;
    Ok(new.admission)
}

/// Does nothing if the witness has been removed meanwhile.
pub async fn update(layout: &Layout, witness: &Witness) -> Result<()> {
    let replace = |all: &mut Vec<Witness>| {
        if let Some(known) = all
            .iter_mut()
            .find(|known| known.admission == witness.admission)
        {
            known.clone_from(witness);
        }
    };
    change(layout, replace).await
}

/// The witness stops at its next call, so its member must have been removed before.
pub async fn remove(layout: &Layout, name: &str) -> Result<()> {
    change(layout, |all| all.retain(|witness| witness.name != name)).await
}

async fn change(layout: &Layout, edit: impl Fn(&mut Vec<Witness>)) -> Result<()> {
    for _ in 0..ATTEMPTS {
        let (mut witnesses, revision) = read(layout).await?;
        edit(&mut witnesses);
        if witnesses.len() > MAX_WITNESSES {
            return Err(Error::new(format!(
                "the cluster has admitted {MAX_WITNESSES} witnesses already"
            ))
            .listing(
                witnesses
                    .into_iter()
                    .take(MAX_WITNESSES)
                    .map(|witness| witness.name)
                    .collect(),
            )
            .hint("remove those that are gone: keelson node remove NAME"));
        }
        let json = serde_json::to_vec(&witnesses).expect("witnesses are always JSON");
        if key::swap(layout, KEY, "write the list of witnesses", json, revision)
            .await?
            .is_some()
        {
            return Ok(());
        }
    }
    Err(Error::new("another server is changing the list of witnesses").hint("try again"))
}
