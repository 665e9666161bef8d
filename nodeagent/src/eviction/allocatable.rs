//! The `kubepods` cgroup keeps all pods together out of what is reserved (upstream's
//! `--enforce-node-allocatable=pods`).
//!
//! Its memory limit is the capacity without the reservations. Pods are evicted when they come
//! within the hard eviction threshold of it, and the kernel kills one if they are faster than that.
//! A limit is never lowered onto pods that use as much already: they started under an earlier
//! release or other flags, and would be killed for nothing that they did.

use nodeagent_host::machine::pressure::Level;
use nodeagent_host::machine::thresholds::Thresholds;
use nodeagent_host::resources::{quantity_milli, quantity_value};
use nodeagent_pods::cgroups;
use nodeagent_pods::context::Context;
use nodeagent_resources::events;
use nodeagent_runtime::Resources;

use crate::node::capacity;

pub struct Enforcer {
    /// `None`: no limit.
    memory: Option<u64>,
    /// The hard eviction threshold.
    headroom: u64,
    state: State,
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    New,
    Postponed,
    InForce,
}

impl Enforcer {
    /// Sets the cgroup's limits. `reserved` is empty if nothing is to be enforced.
    pub fn start(
        context: &Context,
        reserved: &[capacity::Resources],
        thresholds: &Thresholds,
    ) -> Enforcer {
        let kept = reserved
            .iter()
            .filter_map(|amounts| amounts.get("memory"))
            .map(quantity_value);
        let kept = u64::try_from(kept.fold(0, i64::saturating_add)).unwrap_or_default();
        let whole = context.node.memory_capacity.unsigned_abs();
        let cpu = context
            .node
            .allocatable
            .get("cpu")
            .map_or(0, quantity_milli);
        let shares = cgroups::weight(cpu)
            .cpu_shares
            .expect("a weight has shares");
        if let Err(error) = context.runtime.weigh_all_pods(&group(context), shares) {
            tracing::warn!(%error, "cannot give the pods' cgroup its share of the CPUs");
        }
        let headroom = thresholds
            .memory_available
            .map_or(0, |amount| amount.of(whole));
        let mut enforcer = Enforcer {
            memory: (1..whole).contains(&kept).then(|| whole - kept),
            headroom,
            state: State::New,
        };
        enforcer.sync(context);
        enforcer
    }

    /// Sets the memory limit if that is still to do, and returns what the pods have left of a limit
    /// that is in force.
    pub(crate) fn sync(&mut self, context: &Context) -> Option<Level> {
        if self.state == State::InForce && self.memory.is_none() {
            return None;
        }
        // A kernel without the memory controller shows nothing.
        let (used, present) = context.runtime.memory_of(&group(context))?;
        if self.state != State::InForce {
            let outcome = match self.memory {
                Some(wanted) if !may_limit(wanted, present, used, self.headroom) => Err(format!(
                    "running pods use {} MiB, so their limit of {} MiB is set when they use less",
                    used >> 20,
                    wanted >> 20
                )),
                wanted => {
                    let memory_limit = Some(
                        wanted
                            .and_then(|bytes| i64::try_from(bytes).ok())
                            .unwrap_or(-1),
                    );
                    let limit = Resources {
                        memory_limit,
                        ..Resources::default()
                    };
                    context
                        .runtime
                        .limit_pod(&group(context), &limit)
                        .map_err(|error| error.to_string())
                }
            };
            let (recorder, node) = (&context.recorder, events::of_node(&context.node.name));
            match (&outcome, self.state) {
                (Err(why), State::New) => {
                    let message = format!("Failed to update Node Allocatable Limits: {why}");
                    recorder.warning(&node, "FailedNodeAllocatableEnforcement", message);
                }
                (Ok(()), State::Postponed) => recorder.normal(
                    &node,
                    "NodeAllocatableEnforced",
                    "Updated Node Allocatable limit across pods",
                ),
                _ => {}
            }
            self.state = if outcome.is_ok() {
                State::InForce
            } else {
                State::Postponed
            };
        }
        let whole = self.memory.filter(|_| self.state == State::InForce)?;
        Some(Level {
            free: whole.saturating_sub(used),
            whole,
        })
    }
}

fn group(context: &Context) -> String {
    cgroups::of_all(&context.node.cgroup_root)
}

/// A lower limit waits until the pods could grow by a tenth without being evicted.
fn may_limit(wanted: u64, present: u64, used: u64, headroom: u64) -> bool {
    present <= wanted || used + used / 10 <= wanted.saturating_sub(headroom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_not_lowered_onto_running_pods() {
        for (present, used, may) in [
            (u64::MAX, 0, true),
            (u64::MAX, 800, true),
            (u64::MAX, 890, false),
            (2000, 1500, false),
            (1000, 990, true),
        ] {
            assert_eq!(may_limit(1000, present, used, 100), may, "{present} {used}");
        }
    }
}
