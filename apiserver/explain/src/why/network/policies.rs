//! NetworkPolicies that do less than they seem to.

use keelson_objects::network_policy::{Admission, Direction, Namespaces, Peer};
use keelson_objects::selector::label::Selector;

use super::traffic;
use crate::why::prelude::*;

pub fn network_policy(inquiry: &Inquiry, policy: &NetworkPolicy) -> Finding {
    let (rules, namespace) = (policy.rules(), &policy.namespace);
    let is_empty = |it: &Selector| {
        inquiry.selected(PODS, namespace, it).is_empty() && inquiry.may_list(PODS, namespace)
    };
    let is_open = |rules: &[Admission]| {
        rules
            .iter()
            .any(|rule| rule.peers.is_none() && rule.ports.is_none())
    };
    // A podSelector of its own applies to the policy's namespace, and was meant for another if it
    // finds nothing there.
    let is_split = |rule: &Admission| match rule.peers.as_deref().unwrap_or_default() {
        [
            Peer::Pods {
                namespaces: Namespaces::Selected(_),
                pods: any,
            },
            Peer::Pods {
                namespaces: Namespaces::One(_),
                pods,
            },
        ]
        | [
            Peer::Pods {
                namespaces: Namespaces::One(_),
                pods,
            },
            Peer::Pods {
                namespaces: Namespaces::Selected(_),
                pods: any,
            },
        ] => any.is_everything() && is_empty(pods),
        _ => false,
    };
    let pods = inquiry.selected(PODS, namespace, &rules.pods);
    let mut causes = Vec::from_iter(is_empty(&rules.pods).then_some(PolicySelectsNothing));
    for direction in Direction::BOTH {
        let Some(own) = rules.admissions(direction) else {
            causes.extend(
                policy
                    .spec
                    .get(direction.name())
                    .map(|_| TypeMissing(direction)),
            );
            continue;
        };
        causes.extend(own.iter().any(is_split).then_some(SelectorsApart));
        let opener = inquiry.all::<NetworkPolicy>(namespace).find(|other| {
            let theirs = other.rules();
            theirs.admissions(direction).is_some_and(is_open)
                && pods.iter().any(|it| theirs.pods.matches(it.as_ref()))
        });
        causes.extend(
            opener
                .filter(|_| !is_open(own))
                .map(|other| AllowedByOther(other.to_ref(), direction)),
        );
    }
    let problems = causes
        .into_iter()
        .map(|cause| cause.of(policy))
        .chain(traffic::dropped_by(inquiry, policy));
    Finding::new(format!("selects {}", counted(pods.len(), "pod")), problems)
}
