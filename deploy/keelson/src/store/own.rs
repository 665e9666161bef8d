//! The members on this machine, among those of the whole store.

use std::time::Duration;

use keelson_grpc::etcdserverpb::Member;
use keelson_machine::cluster::{Cluster, Layout, Mark};
use keelson_machine::store::membership::{announce, promote, update};
use keelson_machine::store::{Access, Report, is_witness, records};
use keelson_terminal::{Error, Result};

use crate::installation::deadline::Deadline;

const PAUSE: Duration = Duration::from_millis(100);

/// What comes next for a member of this machine.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Nothing,
    Announce,
    /// A learner votes when it has caught up.
    Promote(u64),
    /// The others know it at another URL: the first server's was on loopback as long as it was
    /// alone, and a machine's address may change.
    Move(u64),
    /// It has yet to say its name and where its clients go.
    Wait,
    /// The store knows it no more, and it has data: it was removed.
    GiveUp,
}

/// `id` is that of its data, if it has any. Its name and its address may be another machine's by
/// now.
fn next(members: &[Member], url: &str, id: Option<u64>) -> Step {
    let is_there = |member: &Member| member.peer_ur_ls.iter().any(|own| own == url);
    match members
        .iter()
        .find(|member| id.map_or_else(|| is_there(member), |id| member.id == id))
    {
        Some(member) if !is_there(member) => Step::Move(member.id),
        Some(member) if member.is_learner => Step::Promote(member.id),
        Some(member) if member.client_ur_ls.is_empty() => Step::Wait,
        Some(_) => Step::Nothing,
        None if id.is_some() => Step::GiveUp,
        None => Step::Announce,
    }
}

fn is_replaced(members: &[Member], name: &str, url: &str) -> bool {
    members
        .iter()
        .any(|member| member.name == name && member.peer_ur_ls.iter().any(|own| own == url))
}

/// Returns when all members of this machine vote and can be reached by the others. What an earlier
/// call left undone is taken up.
pub async fn settle(layout: &Layout, cluster: &Cluster, limit: Duration) -> Result<()> {
    let access = Access::own(layout)?;
    let deadline = Deadline::after(layout, limit);
    // Founders that nobody else reaches are as they should be.
    let first = if cluster.open_store {
        0
    } else {
        cluster.founding_members()
    };
    for index in first..cluster.members {
        let (name, url) = (
            &cluster.member_names()[usize::from(index)],
            cluster.peer_url(index),
        );
        loop {
            let taken = async {
                // One of several on this machine is added again if it was removed and its directory
                // emptied.
                let is_known =
                    cluster.members == 1 || layout.store(name).join("member.json").exists();
                let id = || records::member_id(layout, name).filter(|_| is_known);
                let (before, members) = (id(), access.members_now().await?);
                let step = match next(&members, &url, before) {
                    // It is between two IDs.
                    Step::GiveUp
                        if id() != before
                            || is_replaced(&members, name, &url)
                                && records::is_repairing(layout, name) =>
                    {
                        Step::Wait
                    }
                    step => step,
                };
                match step {
                    Step::Promote(id) => promote(&access, id).await?,
                    Step::Announce => announce(&access, vec![url.clone()]).await.map(drop)?,
                    Step::Move(id) => update(&access, id, vec![url.clone()]).await?,
                    Step::Nothing => access
                        .status(&cluster.advertised_client_url(index))
                        .await
                        .map(drop)?,
                    Step::Wait | Step::GiveUp => {}
                }
                Ok(step)
            };
            let why = match tokio::time::timeout(limit, taken).await {
                Ok(Ok(Step::Nothing)) => break,
                Ok(Ok(Step::GiveUp)) if cluster.members == 1 => {
                    return Err(Mark::Removed.rejection());
                }
                Ok(Ok(Step::GiveUp)) => {
                    return Err(
                        Error::new(format!("the store's member {name} was removed")).hint(format!(
                            "to have it back, empty {}",
                            layout.store(name).display()
                        )),
                    );
                }
                Ok(Err(error)) => error,
                Ok(Ok(_)) | Err(_) => Error::new(format!(
                    "the store's member {name} does not take part"
                ))
                .hint(format!(
                    "check {}",
                    layout.log(&format!("raftstore-{name}")).display()
                )),
            };
            if deadline.has_passed() {
                return Err(why);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
    Ok(())
}

/// The [`advice`] on the store as it is now.
pub async fn present_advice(layout: &Layout) -> Result<Option<String>> {
    let members = Access::own(layout)?.members_now().await?;
    Ok(advice(
        members.iter().filter(|member| !member.is_learner).count(),
        members.iter().any(is_witness),
    ))
}

/// Lists the voters that do not respond, if the remaining voters are not a majority.
pub fn without_quorum(voters: &[&Report]) -> Option<String> {
    let silent = voters.iter().filter(|report| report.status.is_err());
    let silent: Vec<String> = silent
        .map(|report| format!("{} ({})", report.member.name, report.url()))
        .collect();
    (2 * silent.len() >= voters.len()).then(|| silent.join(", "))
}

/// What to know of a number of voters that survives no more failures than the odd one below it.
pub fn advice(voters: usize, has_witness: bool) -> Option<String> {
    let next = if has_witness {
        "server"
    } else {
        "server or a witness"
    };
    let may_fail = voters.saturating_sub(1) / 2;
    let survives = if may_fail == 0 {
        "none of them may fail".to_owned()
    } else {
        format!("{may_fail} may fail")
    };
    (voters > 0 && voters.is_multiple_of(2)).then(|| {
        format!("The store has {voters} voting members: {survives}, as with {}. Let one more {next} join.", voters - 1)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_announced_promoted_and_not_taken_back_by_itself() {
        let member = |url: &str, is_learner| {
            let urls = vec![url.to_owned()];
            Member {
                id: 7,
                peer_ur_ls: urls.clone(),
                client_ur_ls: urls,
                is_learner,
                ..Member::default()
            }
        };
        let table = [
            (member("a", false), None, Step::Announce),
            (member("b", true), None, Step::Promote(7)),
            (member("b", true), Some(7), Step::Promote(7)),
            (member("b", false), Some(7), Step::Nothing),
            (member("a", false), Some(7), Step::Move(7)),
            (member("b", false), Some(8), Step::GiveUp),
        ];
        for (member, id, expected) in table {
            assert_eq!(
                next(std::slice::from_ref(&member), "b", id),
                expected,
                "{member:?} {id:?}"
            );
        }
    }

    #[test]
    fn an_even_number_of_voters_is_pointed_out() {
        assert_eq!(
            [0, 1, 3, 5].map(|voters| advice(voters, false)),
            [None, None, None, None]
        );
        assert!(
            advice(2, false).is_some_and(|text| text.contains("none of them may fail, as with 1."))
        );
        assert!(advice(2, false).is_some_and(|text| text.contains("or a witness")));
        assert!(advice(2, true).is_some_and(|text| !text.contains("witness")));
        assert!(advice(4, false).is_some_and(|text| text.contains("1 may fail, as with 3.")));
    }
}
