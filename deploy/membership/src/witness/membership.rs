//! Brings a witness's member into the store, one step with each of its calls.

use keelson_grpc::etcdserverpb::Member;
use keelson_machine::cluster::{Layout, Server};
use keelson_machine::store::{Access, is_witness, membership};
use keelson_terminal::Result;
use serde::{Deserialize, Serialize};

use super::registry::{self, Witness};

/// What a witness says of itself.
#[derive(Serialize, Deserialize)]
pub struct Call {
    /// Whether its member has ever started.
    pub has_started: bool,
    /// See [`Witness::certificates`]. It is `None` while a renewal is due.
    pub certificates: Option<(String, String)>,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Nothing,
    Announce,
    Promote(u64),
    Move(u64),
    Dismiss,
}

/// `peer_url` is where the witness is now.
fn next(members: &[Member], witness: &Witness, peer_url: &String, has_started: bool) -> Step {
    match members.iter().find(|member| witness.owns(member)) {
        Some(member) if !member.peer_ur_ls.contains(peer_url) => Step::Move(member.id),
        // It votes only after it has said that it is a witness, so that nobody counts it as a
        // server.
        Some(member) if member.is_learner && is_witness(member) => Step::Promote(member.id),
        Some(_) => Step::Nothing,
        None if has_started => Step::Dismiss,
        None => Step::Announce,
    }
}

/// Handles the call of a witness at `machine`. Returns false if the witness has been removed from
/// the cluster.
pub async fn reconcile(
    layout: &Layout,
    admission: &str,
    machine: Server,
    call: Call,
) -> Result<bool> {
    let known = registry::all(layout)
        .await?
        .into_iter()
        .find(|witness| witness.admission == admission);
    let Some(known) = known else { return Ok(false) };
    let now = Witness {
        machine,
        certificates: call.certificates.or(known.certificates.clone()),
        ..known.clone()
    };
    let (access, peer_url) = (Access::own(layout)?, now.peer_url());
    match next(
        &access.members_now().await?,
        &known,
        &peer_url,
        call.has_started,
    ) {
        Step::Nothing => {}
        Step::Announce => drop(membership::announce(&access, vec![peer_url]).await?),
        Step::Move(id) => membership::update(&access, id, vec![peer_url]).await?,
        Step::Promote(id) => {
            // A learner may need a new certificate to catch up, so the call must not fail.
            if let Err(error) = membership::promote(&access, id).await {
                tracing::info!(witness = now.name, %error, "a witness does not vote yet");
            }
        }
        Step::Dismiss => return Ok(false),
    }
    if now != known {
        registry::update(layout, &now).await?;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: &str = "https://192.0.2.3:2479";

    fn step(client_url: Option<&str>, is_learner: bool, peer_url: &str, has_started: bool) -> Step {
        let machine = Server {
            address: [192, 0, 2, 3].into(),
            slot: 0,
        };
        let witness = Witness {
            name: "far".into(),
            admission: "a".into(),
            incarnation: 0,
            machine,
            certificates: None,
        };
        let member = Member {
            id: 7,
            name: client_url.map_or("", |_| "far").into(),
            peer_ur_ls: vec![HERE.into()],
            client_ur_ls: client_url.into_iter().map(Into::into).collect(),
            is_learner,
        };
        next(&[member], &witness, &peer_url.to_owned(), has_started)
    }

    #[test]
    fn a_witness_votes_once_it_is_known_as_one_and_may_move() {
        let marked = Some("witness+https://192.0.2.3:2379");
        assert_eq!(step(None, true, HERE, true), Step::Nothing);
        assert_eq!(step(marked, true, HERE, true), Step::Promote(7));
        assert_eq!(step(marked, false, HERE, true), Step::Nothing);
        assert_eq!(
            step(marked, false, "https://192.0.2.4:2479", true),
            Step::Move(7)
        );
    }

    #[test]
    fn a_witness_neither_takes_a_servers_member_nor_returns_after_its_removal() {
        let of_server = Some("https://192.0.2.3:2379");
        assert_eq!(
            step(of_server, false, "https://192.0.2.4:2479", false),
            Step::Announce
        );
        assert_eq!(step(of_server, false, HERE, true), Step::Dismiss);
    }
}
