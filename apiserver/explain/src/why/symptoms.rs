//! What is done about a symptom that no check has explained: its nodes are ruled out, or their
//! machines are asked.

use std::collections::BTreeSet;

use keelson_questions::findings::Finding as Found;

use super::prelude::*;

/// Each runs `keelson status` for it.
const MAX_MACHINES: usize = 2;

/// Returns the nodes at which a problem shows, as far as the caller may read them.
pub fn nodes_of(inquiry: &Inquiry, problem: &Problem) -> Vec<Node> {
    let own = (problem.object.kind == "Node").then_some(&*problem.object.name);
    let pod = problem.pod(inquiry).filter(|_| own.is_none());
    let names = own
        .into_iter()
        .chain(pod.as_ref().map(|pod| &*pod.spec.node_name))
        .chain(problem.involved_nodes());
    let mut seen = BTreeSet::new();
    names
        .filter(|name| seen.insert(*name))
        .filter_map(|name| inquiry.find("", name))
        .collect()
}

pub fn rule_out_nodes(inquiry: &Inquiry, problem: &mut Problem) {
    let nodes = if problem.is_symptom() {
        nodes_of(inquiry, problem)
    } else {
        Vec::new()
    };
    let is_well = |node: &Node| {
        node.status
            .conditions
            .0
            .iter()
            .filter(|it| it.status == "True")
            .map(|it| &it.r#type)
            .eq(["Ready"])
    };
    let well =
        List::if_any(nodes.iter().map(|node| node.to_ref())).filter(|_| nodes.iter().all(is_well));
    problem.ruled_out.splice(..0, well.map(RuledOut::Nodes));
}

/// Adds what `keelson status` and `doctor` find on the machine of a node that is asked about, or
/// behind the first symptom. An application's own failure is not worth a process on another
/// machine.
pub fn ask_machines(inquiry: &Inquiry, asked: &Meta, problems: &mut Vec<Problem>) {
    let mut index = problems
        .iter()
        .position(|it| it.is_symptom() && !it.is_advisory && !it.cause.is(Tag::Failing));
    let mut nodes =
        Vec::from_iter((asked.group_and_kind() == ("", "Node")).then(|| asked.name.clone()));
    let of_symptom = Vec::from_iter(
        index
            .iter()
            .flat_map(|it| nodes_of(inquiry, &problems[*it]))
            .map(|it| it.name.clone()),
    );
    nodes.extend(
        of_symptom
            .iter()
            .filter(|node| **node != asked.name || asked.kind != "Node")
            .cloned(),
    );
    nodes.truncate(MAX_MACHINES);
    if nodes.is_empty() {
        return;
    }
    let mut findings = inquiry
        .sources
        .ask
        .machines(&Vec::from_iter(nodes.iter().map(String::as_str)));
    for name in nodes {
        let (Some(findings), node) = (findings.remove(&name), Ref::new("Node", "", &name)) else {
            continue;
        };
        let is_of_symptom = of_symptom.contains(&name);
        if let Some(index) = index.filter(|_| is_of_symptom && findings.is_empty()) {
            problems[index]
                .ruled_out
                .push(RuledOut::Machine(node.clone()));
        }
        for finding in findings {
            match finding {
                Found::ProcessDown {
                    component,
                    process,
                    fault,
                } => {
                    let symptom = index
                        .filter(|index| is_of_symptom && depends_on(&problems[*index], &component));
                    let down = ProcessDown(component, process.clone(), fault)
                        .at(node.clone())
                        .keyed(process);
                    let Some(at) = symptom else {
                        problems.push(down);
                        continue;
                    };
                    problems.insert(at, down.detail(Detail::Symptom(problems[at].message())));
                    index = Some(at + 1);
                }
                Found::Machine { message, next } => {
                    problems.push(
                        MachineFault(message.clone(), next)
                            .at(node.clone())
                            .keyed(message),
                    );
                }
                // The agent tells the others, also to who is no administrator.
                _ => {}
            }
        }
    }
}

fn depends_on(symptom: &Problem, component: &str) -> bool {
    match symptom.cause {
        Cause::Network(_) | Cause::Route(_) | Cause::Path(_) => {
            matches!(component, "tunnel" | "nodeproxy" | "gateway")
        }
        _ => matches!(component, "nodeagent" | "containerd"),
    }
}
