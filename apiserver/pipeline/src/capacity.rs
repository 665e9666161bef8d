//! Rejects writes for which the machine has no memory, before they are stored.
//!
//! At the limit, no more objects are created. Those that exist can still change, and Events can
//! tell why, until a reserve is used up too. The cluster's own work goes on even then, and so does
//! every [essential](super::essential) write.

use apiserver_cache::Usage;
use apiserver_cluster::request::Request;
use apiserver_registry::user::User;
use keelson_objects::status::StatusError;

use super::heartbeat::is_component;

/// The limit is divided by this for the reserve.
const RESERVE_DIVISOR: usize = 8;

/// The lengths of an object's JSON before and after a write. `before` is `None` for a create.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lengths {
    pub before: Option<usize>,
    pub after: usize,
}

/// # Errors
/// 403, as from a ResourceQuota, so that controllers report the cause in an Event.
pub(super) fn check(
    usage: Usage,
    request: &Request,
    name: &str,
    lengths: Lengths,
) -> Result<(), StatusError> {
    if !usage.is_full()
        || is_allowed_when_full(usage, &request.user.name, &request.kind.resource, lengths)
    {
        return Ok(());
    }
    let [used, limit, machine] = [usage.used, usage.limit, usage.machine].map(|bytes| bytes >> 20);
    let why = format!(
        "the cluster's objects take {used} MiB of memory, and the limit on this server is {limit} MiB of its {machine} MiB: \
         delete objects that are no longer needed, or give the servers more memory"
    );
    Err(StatusError::forbidden(
        &request.kind.as_group_resource(),
        name,
        why,
    ))
}

fn is_allowed_when_full(
    usage: Usage,
    user: &str,
    resource: &str,
    Lengths { before, after }: Lengths,
) -> bool {
    // The server is not ready before it has written its default objects.
    if user == User::API_SERVER {
        return true;
    }
    let has_reserve = usage.used < usage.limit + usage.limit / RESERVE_DIVISOR;
    match before {
        Some(before) => has_reserve || after <= before || is_component(user),
        None => has_reserve && resource == "events",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_server_takes_fewer_writes_as_its_reserve_runs_out() {
        let controllers = "system:kube-controller-manager";
        let table = [
            (800, "ada", "pods", None, false),
            (800, controllers, "pods", None, false),
            (800, controllers, "events", None, true),
            (800, "ada", "pods", Some(1), true),
            (900, controllers, "events", None, false),
            (900, "ada", "pods", Some(1), false),
            (900, "ada", "pods", Some(10), true),
            (900, "system:node:a", "pods", Some(1), true),
            (900, User::API_SERVER, "clusterroles", None, true),
        ];
        for (used, user, resource, before, expected) in table {
            let (usage, lengths) = (
                Usage {
                    used,
                    limit: 800,
                    machine: 2400,
                },
                Lengths { before, after: 10 },
            );
            assert_eq!(
                is_allowed_when_full(usage, user, resource, lengths),
                expected,
                "{used} {user} {resource} {before:?}"
            );
        }
    }
}
