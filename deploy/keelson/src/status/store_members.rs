//! Asks the store's members for their state.

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::store::{Access, Report, is_witness};
use keelson_terminal::Result;

use super::Member;

pub(super) async fn members(layout: &Layout, cluster: &Cluster) -> Result<Vec<Report>> {
    if !cluster.has_store() {
        return Ok(Vec::new());
    }
    let mut reports = Access::own(layout)?.reports().await;
    // A witness reaches only its own member, and does not list the members for that.
    if let Some(own) = reports.first_mut().filter(|_| cluster.is_witness) {
        own.member.name = cluster.machine_name();
        own.member.is_learner = own.status.as_ref().is_ok_and(|status| status.is_learner);
    }
    Ok(reports)
}

pub(super) fn summaries(reports: Vec<Report>, cluster: &Cluster) -> Vec<Member> {
    let mut members = Vec::new();
    for report in reports {
        let name = if report.member.name.is_empty() {
            report.url()
        } else {
            &report.member.name
        }
        .to_owned();
        let mut member = Member {
            name,
            role: if report.member.is_learner {
                "learner"
            } else {
                "follower"
            },
            ..Member::default()
        };
        member.witness = cluster.is_witness || is_witness(&report.member);
        match &report.status {
            Ok(status) => {
                if report.leads() {
                    member.role = "leader";
                }
                (member.raft_term, member.raft_index, member.size_bytes) =
                    (status.raft_term, status.raft_index, status.db_size);
                let errors: Vec<String> =
                    status.errors.iter().map(|error| explained(error)).collect();
                member.error = Some(errors.join(", ")).filter(|alarms| !alarms.is_empty());
            }
            Err(error) => member.error = Some(error.to_string()),
        }
        members.push(member);
    }
    members
}

/// The store names its alarms as etcd does.
fn explained(error: &str) -> String {
    let meaning = match error {
        _ if error.contains("alarm:NOSPACE") => {
            "(the store is full: free space on that member's disk, or delete objects)"
        }
        _ if error.contains("alarm:CORRUPT") => {
            "(the members have different data: start those that are down)"
        }
        _ => "",
    };
    format!("{error}{meaning}")
}
