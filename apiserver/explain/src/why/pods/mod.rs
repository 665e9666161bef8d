//! A pod, from the scheduler to its running containers.

mod commands;
mod configuration;
mod containers;
mod environment;
mod excerpt;
mod logs;
mod pulls;
pub mod running;
mod start;

use super::admission::denials;
use super::network::{lookups, traffic};
use super::{nodes, pressure};
use crate::why::prelude::*;

pub fn pod(inquiry: &Inquiry, pod: &Pod) -> Finding {
    let mut finding = match (&*pod.status.phase, &*pod.spec.node_name) {
        ("Succeeded", _) => Finding::fine("has completed"),
        ("Failed", _) => Finding::new(
            "has failed",
            with_observed(inquiry, pod, failure(inquiry, pod)),
        ),
        (_, "") => Finding::new("waits for a node", start::unscheduled(inquiry, pod)),
        _ => {
            let checks = [
                start::lost_server,
                nodes::of_pod,
                start::lost_data,
                containers::problems,
                start::not_started,
            ];
            let found = checks
                .iter()
                .map(|check| check(inquiry, pod))
                .find(|problems| !problems.is_empty());
            let mut problems = found.unwrap_or_default();
            problems.extend(nodes::blocked_traffic(inquiry, pod));
            problems.extend(containers::outlasting(inquiry, pod));
            let finding = Finding::new(
                containers::state(pod),
                with_observed(inquiry, pod, problems),
            );
            finding.and(nodes::never_evicted(inquiry, pod))
        }
    };
    if let Some(outdated) = finding
        .problems
        .first()
        .and_then(|first| outdated(inquiry, pod, first))
    {
        finding.problems = vec![outdated];
    }
    finding
}

fn failure(inquiry: &Inquiry, pod: &Pod) -> Vec<Problem> {
    let (message, node) = (
        pod.status.message.clone(),
        inquiry.find::<Node>("", &pod.spec.node_name),
    );
    let own = match &*pod.status.reason {
        "" => return containers::problems(inquiry, pod),
        "DeadlineExceeded" => return vec![PodDeadline.of(pod)],
        "SysctlForbidden" => return vec![SysctlForbidden(message).of(pod)],
        "Evicted" => pressure::past_eviction(pod, node.as_ref()),
        reason => EndedByNode(reason.into(), message).of(pod),
    };
    let is_for_room = pod.status.reason == "Evicted" || pod.status.reason.starts_with("OutOf");
    let is_of_node = is_for_room && !matches!(own.cause, Cause::Pod(Evicted(_)));
    vec![match node
        .filter(|node| is_of_node && node.is_ready())
        .and_then(|node| nodes::outage(inquiry, &node))
    {
        Some(pressure) => pressure.detail(Detail::Symptom(own.message())),
        None => own,
    }]
}

/// Adds what no status says to the problems in a pod's status. The first of it that can explain a
/// symptom takes its place.
fn with_observed(inquiry: &Inquiry, pod: &Pod, mut problems: Vec<Problem>) -> Vec<Problem> {
    // A server's own limits and mistakes are checked also for its clients, so that all of them
    // arrive at the same cause.
    let needs = [denials::of_pod, traffic::outgoing, lookups::of_pod]
        .into_iter()
        .filter(|_| !inquiry.has_crossed());
    // Mistakes are only inferred, so they are told only of a pod that fails or is asked about.
    let mistakes = [
        configuration::mounts,
        environment::of_pod,
        running::processes,
    ];
    let mistakes = mistakes
        .into_iter()
        .filter(|_| inquiry.is_direct() || !pod.is_ready());
    let checks = needs
        .chain([running::strains, configuration::stale])
        .chain(mistakes);
    let mut observed = Vec::from_iter(checks.flat_map(|check| check(inquiry, pod)));
    observed.extend(
        problems
            .first()
            .into_iter()
            .flat_map(|first| nodes::behind(inquiry, pod, first)),
    );
    observed.sort_by_key(|problem| (problem.is_advisory, problem.cause.is(Tag::OftenMeant)));
    if let Some(first) = problems
        .first_mut()
        .filter(|first| first.cause.is(Tag::Failing) && observed.is_empty())
    {
        let is_observed =
            !inquiry.has_crossed() && !pod.spec.host_network && inquiry.may_observe(&pod.namespace);
        let is_complete = is_observed
            && inquiry
                .sources
                .nodes()
                .complete
                .contains(&pod.spec.node_name);
        first
            .ruled_out
            .extend(is_complete.then(|| RuledOut::Observations(pod.to_ref())));
    }
    let explains = |(Problem { cause, .. }, symptom): (&Problem, &Problem)| {
        let breaks_start = cause.is(Tag::BreaksStart) && symptom.cause.is(Tag::FailedStart);
        breaks_start || (symptom.cause.is(Tag::Failing) && !cause.is(Tag::OftenMeant))
    };
    if observed.first().zip(problems.first()).is_some_and(explains) {
        let symptom = std::mem::replace(&mut problems[0], observed.remove(0));
        let first = &mut problems[0];
        first.details.push(Detail::Symptom(symptom.message()));
        first.is_advisory &= symptom.is_advisory;
        first.log_source = first.log_source.take().or(symptom.log_source);
    }
    if !inquiry.has_crossed() {
        problems.extend(observed.into_iter().chain(traffic::incoming(inquiry, pod)));
        problems.extend(
            problems
                .is_empty()
                .then(|| logs::of_running_pod(inquiry, pod))
                .flatten(),
        );
    }
    problems
}

/// A StatefulSet waits for a pod that is not ready even when its template has been corrected.
fn outdated(inquiry: &Inquiry, pod: &Pod, first: &Problem) -> Option<Problem> {
    let is_stuck = pod.controller_kind() == Some("StatefulSet")
        && !pod.is_ready()
        && first.cause.is(Tag::InTemplate);
    let set: Workload = is_stuck.then(|| inquiry.controller(pod))??.read()?;
    let is_outdated =
        pod.labels.get("controller-revision-hash")? != non_empty(&set.status.update_revision)?;
    let problem = OutdatedPod(set.to_ref())
        .of(pod)
        .detail(Detail::WithThatTemplate(first.message()));
    (is_outdated && set.spec.update_strategy.rolling_update.partition == 0).then_some(problem)
}

/// Asks the scheduler or the pod's node about a problem that is shown in full.
pub fn add_evidence(inquiry: &Inquiry, problem: &mut Problem) {
    if let Cause::Pod(Unschedulable(.., change)) = &mut problem.cause
        && let Some(verdicts) = inquiry.sources.ask.verdicts(&problem.object)
    {
        *change = verdicts
            .nodes
            .iter()
            .find_map(|verdict| non_empty(&verdict.change))
            .map(str::to_owned);
        problem.details.extend(
            verdicts
                .nodes
                .into_iter()
                .map(|it| Detail::Verdict(it.node, it.reason)),
        );
        problem
            .details
            .extend((verdicts.omitted > 0).then_some(Detail::MoreNodes(verdicts.omitted)));
    }
    if let Some(LogSource {
        pod,
        container,
        previous,
    }) = problem.log_source.take()
        && let Some(pod) = inquiry.find(&pod.namespace, &pod.name)
    {
        let log = inquiry.sources.ask.last_lines(&pod, &container, previous);
        logs::interpret(inquiry, problem, &pod, &log.unwrap_or_default());
    }
}
