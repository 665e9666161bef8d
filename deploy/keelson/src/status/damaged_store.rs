//! What `up`, `status` and `why` say while a member of the store on this machine lacks its data or
//! its quorum.

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::processes::Record;
use keelson_machine::store::{Access, Report, records};
use keelson_machine::{host, plan};
use keelson_terminal::{Error, Result, say};

use crate::installation::{health, integrity};
use crate::store::without_quorum;

const RECOVER: &str = "type on a server that has its data: keelson down; keelson store recover --others-are-gone; keelson up";

/// Runs `start`, and ends it as soon as the store has refused its data for good.
pub async fn explaining(
    layout: &Layout,
    cluster: &Cluster,
    start: impl Future<Output = Result<()>>,
) -> Result<()> {
    let mut members = plan::processes(cluster, layout, &host::facts());
    members.retain(|process| process.is("raftstore"));
    let refused = async {
        loop {
            // A record alone may be from before the disk was mounted.
            let error = health::crash_loop(layout, &members, 1).await;
            if records::is_beyond_repair(layout, cluster) {
                say!("failed");
                return error;
            }
        }
    };
    let outcome = tokio::select! {
        outcome = start => outcome,
        error = refused => Err(error),
    };
    let Err(error) = outcome else { return Ok(()) };
    let without_data = records::problems(layout, cluster);
    if records::is_beyond_repair(layout, cluster) {
        return Err(error.listing(without_data).hint(last_resort(layout).await));
    }
    Err(match failure(layout, cluster).await {
        Some(failure) if without_data.is_empty() => error.listing(vec![failure.to_string()]),
        failure => failure.unwrap_or(error),
    })
}

/// One line for each such member, and one with the backup that would help.
pub async fn problems(layout: &Layout, cluster: &Cluster) -> Vec<String> {
    let mut problems = records::problems(layout, cluster);
    if cluster.is_witness {
        if records::is_waiting(layout, cluster) {
            problems.push(
                "start the servers: they repair a witness when they are a quorum without it"
                    .to_owned(),
            );
        }
    } else if records::is_beyond_repair(layout, cluster) {
        problems.push(last_resort(layout).await);
    } else if records::is_waiting(layout, cluster) {
        // A restore would supersede the servers that still have everything.
        problems.push(format!(
            "mount its disk, or start the other servers. If too few of them have their data, {RECOVER}. Only if none has: {}",
            advice(layout).await
        ));
    }
    problems
}

/// A sentence with the remedy, if too few members respond.
pub fn lost_quorum(layout: &Layout, cluster: &Cluster, reports: &[Report]) -> Option<String> {
    let voters: Vec<&Report> = reports
        .iter()
        .filter(|report| !report.member.is_learner)
        .collect();
    let silent = without_quorum(&voters)?;
    let remedy =
        format!("Start the servers that are away. If their data is lost for good, {RECOVER}");
    if voters.iter().any(|report| report.status.is_ok()) {
        return Some(format!(
            "the store has lost its quorum: no response from {silent}. {remedy}"
        ));
    }
    // After a start, a member takes no clients until it has heard from a leader.
    let runs =
        |member: &String| Record::of_running(layout, &format!("raftstore-{member}")).is_some();
    let is_waiting = !cluster.is_alone() && cluster.member_names().iter().any(runs);
    (is_waiting && records::problems(layout, cluster).is_empty())
        .then(|| format!("the store on this machine is starting, or waits for a quorum. {remedy}"))
}

/// Why this machine's API server does not respond, if it is for its store or for a damaged key.
pub async fn failure(layout: &Layout, cluster: &Cluster) -> Option<Error> {
    let (problems, files) = (
        problems(layout, cluster).await,
        integrity::problems(layout, cluster),
    );
    if problems.is_empty() && files.is_empty() {
        let access = Access::own(layout).ok().filter(|_| cluster.is_server())?;
        return lost_quorum(layout, cluster, &access.reports().await).map(Error::new);
    }
    if problems.is_empty() {
        return Some(Error::new("files of this machine are damaged").listing(files));
    }
    let error = Error::new("the store on this machine does not have its data");
    Some(
        error
            .listing([problems, files].concat())
            .hint("see `keelson logs raftstore`"),
    )
}

/// The member's own message says what keeps more than a backup has, if anything does.
async fn last_resort(layout: &Layout) -> String {
    format!(
        "first try what the member advises, since a backup lacks all later writes. Failing that, {}",
        advice(layout).await
    )
}

async fn advice(layout: &Layout) -> String {
    match keelson_backup::command::newest_good(layout).await {
        Ok(backup) => backup.advice(),
        Err(error) => {
            format!("{error}; one from elsewhere is restored with `keelson restore --replace`")
        }
    }
}
