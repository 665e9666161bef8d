//! The store itself. While it takes no writes, that is the cause of most other trouble.

use std::time::Duration;

use super::finding::Cause;
use crate::objects::Ref;
use crate::storage::health::{Alarm, Health};
use crate::view::View;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Everybody learns of alarms, as from any write. Members are named only in an overview for who may list the nodes.
pub fn causes(view: &View, is_overview: bool) -> Vec<Cause> {
    match view.store_health(is_overview, TIMEOUT) {
        Ok(Ok(health)) => of(&health),
        // Another implementation of etcd's API need not have its maintenance calls.
        Ok(Err(error)) if !error.is_transient() => Vec::new(),
        _ => {
            vec![cause("StoreUnreachable", "the API server cannot reach the store, and shows what it saw last", STATUS)]
        }
    }
}

const STATUS: &str = "run `sudo keelson status` on each server";

fn cause(reason: &'static str, message: impl AsRef<str>, next: &str) -> Cause {
    Cause::new(reason, Ref::new("Store", "", "cluster"), &message, next).keyed(message)
}

fn of(health: &Health) -> Vec<Cause> {
    let alarms = health.alarms.iter().map(|(alarm, member)| {
        let raised = member.as_ref().map(|member| format!(" (raised by member {member})")).unwrap_or_default();
        match alarm {
            Alarm::NoSpace => cause(
                "StoreFull",
                format!("the store is out of space, on a disk or by its quota, and takes little but deletions{raised}"),
                "free space on that server's disk, or delete objects and run `sudo keelson store defrag`; writes then resume by themselves",
            ),
            Alarm::Corrupt => cause(
                "StoreMembersDiffer",
                format!("the store's members have different data and no quorum tells which is right, so it serves nothing{raised}"),
                "start the members that are down; if none is, see `sudo keelson logs raftstore` and recover from the right one",
            ),
        }
    });
    let absent = health.absent.iter().map(|member| {
        let message =
            format!("the store's member {member} does not respond: it is down, cut off, or waits for a repair");
        cause("StoreMemberDown", message, STATUS)
    });
    let learners = health.learners.iter().map(|member| {
        cause(
            "StoreMemberCatchingUp",
            format!("the store's member {member} has no vote until it has caught up"),
            STATUS,
        )
    });
    alarms.chain(absent).chain(learners).collect()
}
