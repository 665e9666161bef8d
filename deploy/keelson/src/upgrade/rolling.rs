//! One process after the other is ended, started by the supervisor from its new binary, and seen to
//! be well. Containers belong to none of them and go on.

use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::plan::{Facts, ProcessSpec, Stage};
use keelson_machine::processes::Record;
use keelson_machine::store::{Access, records};
use keelson_machine::{api, plan, processes};
use keelson_terminal::{Error, Progress, Result, in_time, output};

use crate::installation::deadline::Deadline;

const LIMIT: Duration = Duration::from_secs(120);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);
/// A new binary that has ended so often will not do better.
const ATTEMPTS: u32 = 4;

/// Processes that run another binary than they should, in the order of their start: servers before
/// their clients.
pub fn outdated(layout: &Layout, cluster: &Cluster, facts: &Facts) -> Vec<ProcessSpec> {
    let mut processes = plan::processes(cluster, layout, facts);
    let is_old = |it: &ProcessSpec| {
        Record::of_running(layout, &it.name).is_some_and(|record| !record.runs(&it.binary))
    };
    let any = processes.iter().any(is_old);
    // The one at which an earlier attempt stopped has to be well before others follow it.
    processes.retain(|it| is_old(it) || any && keeps_ending(layout, it));
    processes
}

fn keeps_ending(layout: &Layout, process: &ProcessSpec) -> bool {
    Record::read(layout, &process.name)
        .is_some_and(|record| record.runs(&process.binary) && record.restarts >= ATTEMPTS)
}

/// Stops at the first that does not come back.
pub async fn roll(layout: &Layout, cluster: &Cluster, outdated: &[ProcessSpec]) -> Result<()> {
    let mut progress = Progress::new(u32::try_from(outdated.len()).unwrap_or(u32::MAX));
    for process in outdated {
        output::tell(format_args!("  "));
        progress
            .step(
                &format!("Replacing {}", process.name),
                replace(layout, cluster, process),
            )
            .await?;
    }
    Ok(())
}

async fn replace(layout: &Layout, cluster: &Cluster, process: &ProcessSpec) -> Result<()> {
    let deadline = Deadline::after(layout, LIMIT);
    if process.stage == Stage::Store {
        until_dispensable(layout, process).await?;
    }
    processes::end_if_outdated(layout, process).await;
    loop {
        let Err(why) = in_time(
            "reach it",
            RESPONSE_TIMEOUT,
            is_well(layout, cluster, process),
        )
        .await
        else {
            return Ok(());
        };
        let is_hopeless =
            keeps_ending(layout, process) && Record::of_running(layout, &process.name).is_none();
        if is_hopeless || deadline.has_passed() {
            let log = layout.log(&process.name);
            return Err(
                Error::new(format!("the new {} does not come up: {why}", process.name)).hint(
                    format!(
                        "check {}; `keelson upgrade` goes on, `keelson upgrade --back` returns",
                        log.display()
                    ),
                ),
            );
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn until_dispensable(layout: &Layout, member: &ProcessSpec) -> Result<()> {
    let started = Instant::now();
    let could_be_needed = costs_the_quorum(records::peer_urls(layout, member.owner()).len() + 1, 0);
    loop {
        let is_late = started.elapsed() > RESPONSE_TIMEOUT * 3;
        match is_needed(layout, member).await {
            Ok(false) => return Ok(()),
            // One error may be an election. If it lasts there is no quorum to lose, and the new
            // binary may be the remedy.
            Err(_) if is_late || !could_be_needed => return Ok(()),
            Ok(true) if is_late => {
                return Err(Error::new("without this member the store would have no quorum").hint(
                    "bring back or remove the servers that are away (`keelson store status`), then `keelson upgrade`",
                ));
            }
            Ok(true) | Err(_) => tokio::time::sleep(PAUSE * 10).await,
        }
    }
}

async fn is_needed(layout: &Layout, process: &ProcessSpec) -> Result<bool> {
    let access = Access::own(layout)?;
    let mut voters = in_time("list the members", RESPONSE_TIMEOUT, access.members_now()).await?;
    voters.retain(|member| !member.is_learner);
    let others = voters
        .iter()
        .filter(|member| member.name != process.owner());
    if Cluster::demand(layout)?.is_witness {
        let responses =
            futures::future::join_all(others.map(|member| access.takes_part(member))).await;
        return Ok(costs_the_quorum(
            voters.len(),
            responses
                .into_iter()
                .filter(|takes_part| *takes_part)
                .count(),
        ));
    }
    let asked = others
        .filter_map(|member| member.client_ur_ls.first())
        .map(|url| access.status(url));
    let responses = futures::future::join_all(asked).await;
    Ok(costs_the_quorum(
        voters.len(),
        responses
            .iter()
            .flatten()
            .filter(|status| status.leader != 0)
            .count(),
    ))
}

/// With fewer than three voters no moment is better than this one.
fn costs_the_quorum(voters: usize, others_well: usize) -> bool {
    voters >= 3 && others_well <= voters / 2
}

async fn is_well(layout: &Layout, cluster: &Cluster, process: &ProcessSpec) -> Result<()> {
    let record =
        Record::of_running(layout, &process.name).filter(|record| record.runs(&process.binary));
    let pid = record.ok_or_else(|| Error::new("it does not run"))?.pid;
    let ports = cluster.ports();
    let listens = |port: u16| TcpStream::connect((Ipv4Addr::LOCALHOST, port)).map(drop);
    let is_ready = |port: u16| {
        keelson_machine::processes::health::readyz(pid, (Ipv4Addr::LOCALHOST, port).into())
    };
    let seen = match process.kind() {
        "raftstore" => {
            let before = cluster
                .member_names()
                .iter()
                .take_while(|name| *name != process.owner())
                .count();
            is_ready(ports.store_health + u16::try_from(before).expect("there are five at most"))
                .await
        }
        "apiserver" => api::nodes(&api::client(layout)?)
            .await
            .map(|_| listens(ports.api_grpc))?,
        "controllers" => listens(ports.controllers),
        "scheduler" => listens(ports.scheduler),
        "containerd" => {
            std::os::unix::net::UnixStream::connect(layout.containerd_socket(process.owner()))
                .map(drop)
        }
        "gateway" => is_ready(ports.gateway_health).await,
        keelson_mesh::PROCESS => is_ready(ports.tunnel_health).await,
        "nodeproxy" => is_ready(ports.proxy_health).await,
        _ => is_ready(ports.node_health).await,
    };
    seen.map_err(|error| Error::new(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_waits_while_the_others_are_no_quorum() {
        for (voters, others_well, waits) in [
            (1, 0, false),
            (2, 1, false),
            (3, 2, false),
            (3, 1, true),
            (4, 2, true),
            (5, 3, false),
        ] {
            assert_eq!(
                costs_the_quorum(voters, others_well),
                waits,
                "{others_well} of {voters}"
            );
        }
    }
}
