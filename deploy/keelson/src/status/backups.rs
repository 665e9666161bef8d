//! What `keelson status` says about the backups of claims. It fails only for backups that were
//! asked for, and warns of the rest.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use keelson_backup::claims;
use keelson_client::ListOptions;
use keelson_machine::api;
use keelson_machine::cluster::Layout;
use keelson_objects::keys::BACKUP_KIND;
use keelson_terminal::{Result, in_time};
use keelson_volumes::backups::{ClaimReport, Severity, State};

const TIMEOUT: Duration = Duration::from_secs(3);
/// So many claims are named among the problems, and so many among the warnings.
const MAX_NAMED: usize = 5;

#[derive(Default)]
pub struct Findings {
    pub problems: Vec<String>,
    pub notes: Vec<String>,
}

/// A machine that may not list claims finds nothing.
pub async fn of_claims(layout: &Layout) -> Findings {
    let Ok(claims) = claims::states(layout, TIMEOUT).await else {
        return Findings::default();
    };
    let may_fail = claims.iter().any(|claim| claim.report.needs_repair());
    findings(
        &claims,
        may_fail && has_schedule(layout).await.unwrap_or(true),
    )
}

async fn has_schedule(layout: &Layout) -> Result<bool> {
    let leases = api::client(layout)?.namespaced::<Lease>("kube-system");
    let scheduled = ListOptions::labels(format!("{BACKUP_KIND}=scheduled"));
    Ok(
        !in_time("list the schedules", TIMEOUT, leases.list(&scheduled))
            .await?
            .items
            .is_empty(),
    )
}

/// Once the schedule is turned off, its failed or deleted backups are only warnings.
fn findings(claims: &[ClaimReport], has_schedule: bool) -> Findings {
    let (problems, warnings): (Vec<_>, Vec<_>) = claims
        .iter()
        .filter(|claim| claim.report.severity >= Severity::Warning)
        .partition(|claim| {
            claim.report.needs_repair() && (has_schedule || claim.report.state == State::Damaged)
        });
    let mut notes = Vec::from_iter(
        lines(&warnings)
            .iter()
            .map(|line| format!("Warning: {line}")),
    );
    let count = |state: State| {
        claims
            .iter()
            .filter(|claim| claim.report.state == state)
            .count()
    };
    let (verified, saved) = (count(State::Verified), count(State::Saved));
    if verified + saved > 0 {
        notes.push(format!(
            "{} claim(s) have a good backup, of which {verified} are verified.",
            verified + saved
        ));
    }
    Findings {
        problems: lines(&problems),
        notes,
    }
}

fn lines(claims: &[&ClaimReport]) -> Vec<String> {
    let (named, others) = claims.split_at(claims.len().min(MAX_NAMED));
    let line = |ClaimReport {
                    namespace,
                    name,
                    report,
                }: &ClaimReport| {
        format!(
            "the claim {namespace}/{name} {report}; see `keelson why -n {namespace} pvc/{name}`"
        )
    };
    let rest = (!others.is_empty()).then(|| {
        format!(
            "{} more claim(s) lack a good backup; see `keelson volumes`",
            others.len()
        )
    });
    named.iter().map(|claim| line(claim)).chain(rest).collect()
}
