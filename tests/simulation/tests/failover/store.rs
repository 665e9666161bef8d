//! A model of Raft: one log that voters append and apply at their own pace, and whose entries
//! commit with a quorum.

use std::collections::BTreeSet;

use keelson_fencing::voter::{Ledger, Position};
use keelson_grpc::promises::{Membership, Promise, Statement};

use crate::world::{Condition, Entry, MACHINES, NAMES, NODES, World, membership};

fn last_membership(log: &[Entry]) -> &Membership {
    let found = log.iter().rev().find_map(|entry| match entry {
        Entry::Membership(membership) => Some(membership),
        Entry::Revocation(_) => None,
    });
    found.expect("the log begins with a membership")
}

fn epoch(log: &[Entry], node: usize) -> i64 {
    log.iter()
        .rposition(|entry| matches!(entry, Entry::Revocation(of) if *of == node))
        .unwrap_or(0) as i64
}

fn has_quorum(world: &World, counts: impl Fn(usize) -> bool) -> bool {
    let mut sets = last_membership(&world.log).sets.iter();
    sets.all(|set| {
        set.voters
            .iter()
            .filter(|voter| counts(voter.id as usize))
            .count()
            > set.voters.len() / 2
    })
}

fn is_voter(world: &World, machine: usize) -> bool {
    last_membership(&world.log)
        .sets
        .iter()
        .any(|set| set.voters.iter().any(|voter| voter.id == machine as u64))
}

pub fn elect_and_commit(world: &mut World) {
    let can_lead = |&one: &usize| {
        is_voter(world, one) && has_quorum(world, |other| world.are_linked(one, other))
    };
    world.leader = world.leader.into_iter().chain(0..MACHINES).find(can_lead);
    if world.leader.is_none()
        || !has_quorum(world, |voter| {
            world.machines[voter].logged == world.log.len()
        })
    {
        return;
    }
    world.committed = world.log.len();
    if let [_, new] = &last_membership(&world.log).sets[..] {
        let voters = new.voters.iter().map(|voter| voter.id).collect();
        world.log.push(Entry::Membership(membership(
            world.log.len() + 1,
            &[&voters],
        )));
    }
}

/// Replaces one voter. It does not learn that it has been removed.
pub fn change_voters(world: &mut World, removed: usize, added: usize) {
    let [set] = &last_membership(&world.log).sets[..] else {
        return;
    };
    let old: BTreeSet<u64> = set.voters.iter().map(|voter| voter.id).collect();
    let mut new = old.clone();
    let is_settled = world.leader.is_some() && world.committed == world.log.len();
    if is_settled && new.insert(added as u64) && new.remove(&(removed as u64)) {
        world.log.push(Entry::Membership(membership(
            world.log.len() + 1,
            &[&old, &new],
        )));
    }
}

pub fn revoke(world: &mut World, node: usize, revoked: i64) {
    if epoch(&world.log, node) <= revoked {
        world.log.push(Entry::Revocation(node));
    }
}

pub fn follow(world: &mut World, voter: usize) {
    if !is_voter(world, voter) || world.read(voter).is_none() {
        return;
    }
    world.machines[voter].logged = world.log.len();
    if !world.suffers(voter, Condition::SlowDisk) {
        world.memory(voter).applied = world.committed;
        world
            .memory(voter)
            .ledger
            .get_or_insert_with(Ledger::default);
    }
}

fn position(world: &World, voter: usize) -> Position {
    let machine = &world.machines[voter];
    let membership = last_membership(&world.log[..machine.logged]).clone();
    Position {
        voter: voter as u64,
        membership,
        applied_index: machine.memory.applied as u64,
    }
}

pub fn promise(world: &mut World, voter: usize, node: usize) -> Option<Promise> {
    let (position, machine) = (position(world, voter), &mut world.machines[voter]);
    let epoch = epoch(&world.log[..machine.memory.applied], node);
    machine
        .memory
        .ledger
        .as_mut()?
        .promise(position, NAMES[node], epoch, machine.clock)
}

pub fn statement(world: &mut World, voter: usize) -> Option<Statement> {
    let (position, machine) = (position(world, voter), &mut world.machines[voter]);
    let nodes = NODES.map(|node| {
        (
            NAMES[node].to_owned(),
            epoch(&world.log[..machine.memory.applied], node),
        )
    });
    machine
        .memory
        .ledger
        .as_mut()?
        .state(position, nodes.into_iter(), machine.clock)
}
