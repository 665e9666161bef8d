//! The backups of PersistentVolumeClaims. They explain no pod's trouble, so they are checked apart
//! from the chain of causes.

use std::collections::BTreeSet;
use std::sync::Arc;

use keelson_volumes::backups::{ClaimReport, Severity, State};
use serde::Serialize;

use super::prelude::*;

const MAX_WARNINGS: usize = 20;
/// The claims of so many pods of a workload are checked.
const MAX_PODS: usize = 200;

/// A risk to a claim's data. It is no cause, and leaves a report healthy.
#[derive(Serialize)]
pub struct Warning {
    reason: State,
    object: Ref,
    message: String,
    next: &'static str,
}

#[derive(Default)]
pub struct Findings {
    pub problems: Vec<Problem>,
    pub warnings: Vec<Warning>,
}

/// Checks the claims that the object is or uses, and without an object all claims in the namespace.
pub fn check(inquiry: &Inquiry, object: Option<&Meta>, namespace: &str) -> Findings {
    let is_about_claims =
        object.is_none_or(|it| matches!(&*it.kind, "Namespace" | "PersistentVolumeClaim"));
    let (mut findings, mut omitted) = (Findings::default(), 0);
    for claim in claims(inquiry, object, namespace)
        .iter()
        .take_while(|_| inquiry.sources.ask.has_time())
    {
        let Some(ClaimReport {
            namespace,
            name,
            report,
        }) = inquiry.backup_of(claim)
        else {
            continue;
        };
        let this = Ref::new("PersistentVolumeClaim", &namespace, &name);
        if report.needs_repair() && is_about_claims {
            // A run that fails does so for all claims with the same error.
            let shared_error = report
                .detail
                .clone()
                .filter(|_| report.state == State::Failed);
            let mut problem = BackupNotGood(Box::new(report)).at(this.clone());
            problem.affected.insert(this);
            findings
                .problems
                .push(shared_error.into_iter().fold(problem, Problem::shared));
        } else if report.severity >= Severity::Warning && findings.warnings.len() == MAX_WARNINGS {
            omitted += 1;
        } else if report.severity >= Severity::Warning {
            let message = format!("{this} {report}");
            findings.warnings.push(Warning {
                reason: report.state,
                object: this,
                message,
                next: report.advice(),
            });
        }
    }
    if omitted > 0 {
        inquiry.note(format!(
            "`keelson volumes` shows {} more without a good backup.",
            counted(omitted, "claim")
        ));
    }
    findings
}

fn claims(inquiry: &Inquiry, object: Option<&Meta>, namespace: &str) -> Vec<Arc<Entry>> {
    let Some(object) = object.filter(|object| object.kind != "Namespace") else {
        return inquiry.entries_if_allowed(CLAIMS, namespace);
    };
    let names: BTreeSet<String> = match object.group_and_kind() {
        ("", "PersistentVolumeClaim") => [object.name.clone()].into(),
        ("", "Pod") => object.read::<Pod>().iter().flat_map(Pod::claims).collect(),
        ("apps", "Deployment" | "StatefulSet" | "DaemonSet") => {
            let is_user = |pod: &Entry| {
                pod.name().starts_with(&object.name) && mentions(pod, "persistentVolumeClaim")
            };
            let pods = Pod::each(inquiry.search(PODS, namespace, is_user)).take(MAX_PODS);
            pods.filter(|pod| inquiry.workload_of(pod) == object.to_ref())
                .flat_map(|pod| pod.claims())
                .collect()
        }
        _ => BTreeSet::new(),
    };
    names
        .iter()
        .filter_map(|name| inquiry.entry(CLAIMS, namespace, name).found())
        .collect()
}
