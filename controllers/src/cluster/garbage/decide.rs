//! What to do about one object, by its owners and dependents.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use super::graph::Graph;
use super::identity::{Observed, Record};

/// How an owner that an object refers to was found.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Owner {
    /// It does not exist, or another object has its name now.
    Absent,
    /// It exists.
    Present,
    /// It exists, is being deleted, and waits for its dependents to go first.
    AwaitsDependents,
}

/// How dependents of a deleted object are treated.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Policy {
    Background,
    Foreground,
    Orphan,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Decision {
    Nothing,
    /// Delete it, on the condition that it still is what was observed.
    Delete(Policy),
    /// Some owners are gone or leaving while others stay: keep only these references.
    KeepReferences(Vec<OwnerReference>),
    /// Nothing blocks its leaving any more: remove the foreground finalizer.
    Finish,
    /// It waits for these dependents: examine them.
    AwaitDependents(Vec<String>),
}

/// What the graph says about an owner; nothing when only a live read can tell.
pub fn known_owner(
    graph: &Graph,
    dependent: &Observed,
    reference: &OwnerReference,
) -> Option<Owner> {
    let owner = graph.get(&reference.uid)?;
    owner
        .is_named_by(reference, dependent)
        .then(|| evaluate_owner(owner))
}

pub fn evaluate_owner(owner: &Record) -> Owner {
    if owner.awaits_deletion_of_dependents() {
        Owner::AwaitsDependents
    } else {
        Owner::Present
    }
}

/// Decides about one object. `owners` says for each of its references, in their order, how the
/// owner was found; one that is not in there counts as present, so that doubt never deletes.
pub fn decide(graph: &Graph, object: &Observed, owners: &[Owner]) -> Decision {
    if object.leaving && !object.awaits_deletion_of_dependents() {
        return Decision::Nothing;
    }
    if object.awaits_deletion_of_dependents() {
        return await_dependents(graph, object);
    }
    if object.owners.is_empty() {
        return Decision::Nothing;
    }
    let found = owners
        .iter()
        .copied()
        .chain(std::iter::repeat(Owner::Present));
    let is_present = |(reference, owner): (&OwnerReference, Owner)| {
        (owner == Owner::Present).then(|| reference.clone())
    };
    let present: Vec<OwnerReference> = object
        .owners
        .iter()
        .zip(found)
        .filter_map(is_present)
        .collect();
    if present.len() == object.owners.len() {
        return Decision::Nothing;
    }
    if !present.is_empty() {
        return Decision::KeepReferences(present);
    }
    let awaited = owners.contains(&Owner::AwaitsDependents);
    let mut dependents = graph.dependents(&object.uid).peekable();
    if !awaited || dependents.peek().is_none() {
        return Decision::Delete(policy_of(object));
    }
    // A dependent that waits for its own dependents closes a circle in which each would wait for
    // the next: stop blocking the owner, or none of them would ever go.
    let circle = dependents.any(|dependent| dependent.awaits_deletion_of_dependents());
    let blocks = object
        .owners
        .iter()
        .any(|reference| reference.block_owner_deletion == Some(true));
    if circle && blocks {
        let unblocked = object
            .owners
            .iter()
            .cloned()
            .map(|reference| OwnerReference {
                block_owner_deletion: Some(false),
                ..reference
            });
        return Decision::KeepReferences(unblocked.collect());
    }
    Decision::Delete(Policy::Foreground)
}

/// Its finalizers say what the deletion asked for its dependents.
fn policy_of(object: &Observed) -> Policy {
    if object.orphans_dependents() {
        Policy::Orphan
    } else if object.deletes_dependents() {
        Policy::Foreground
    } else {
        Policy::Background
    }
}

fn await_dependents(graph: &Graph, object: &Observed) -> Decision {
    let blocking: Vec<&Observed> = graph
        .dependents(&object.uid)
        .filter(|dependent| {
            dependent
                .reference_to(&object.uid)
                .is_some_and(|one| one.block_owner_deletion == Some(true))
        })
        .collect();
    if blocking.is_empty() {
        return Decision::Finish;
    }
    // This runs each time a dependent goes, and those that are being deleted need nothing more.
    let to_examine = blocking.into_iter().filter(|dependent| !dependent.leaving);
    Decision::AwaitDependents(
        to_examine
            .map(|dependent| dependent.uid.to_string())
            .collect(),
    )
}

#[cfg(test)]
mod tests;
