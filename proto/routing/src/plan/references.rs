//! What routes of all kinds may refer to: the listeners of their parents, and objects of other
//! namespaces.

use keelson_client::ObjectKey;

use super::{GatewayReport, Objects};
use crate::gateway::Listener;
use crate::meta::Problem;
use crate::route::Parent;

/// `from` is a kind and a namespace.
pub(super) fn permit(
    objects: &Objects,
    from: (&str, &str),
    kind: &str,
    to: &ObjectKey,
) -> Result<(), Problem> {
    if *from.1 == *to.namespace
        || objects
            .grants
            .iter()
            .any(|grant| grant.permits(from, kind, to))
    {
        return Ok(());
    }
    Err(Problem::new(
        "RefNotPermitted",
        format!("No ReferenceGrant permits the reference to the {kind} {to}"),
    ))
}

/// The indices of the listeners that a route of this namespace names, that take its kind, and that
/// allow it. Never empty.
pub(super) fn listeners(
    objects: &Objects,
    (parent, namespace): (&Parent, &str),
    report: &GatewayReport,
    takes_kind: impl Fn(&Listener) -> bool,
) -> Result<Vec<usize>, Problem> {
    let gateway = &report.gateway;
    if gateway.parent.is_some() && report.rejected.is_some() {
        return Err(Problem::new(
            "NoMatchingParent",
            "The ListenerSet is not attached to its Gateway",
        ));
    }
    let is_named = |(_, listener): &(usize, &Listener)| {
        parent
            .section
            .as_ref()
            .is_none_or(|name| *name == listener.name)
            && parent.port.is_none_or(|port| port == listener.port)
    };
    let named = Vec::from_iter(gateway.listeners.iter().enumerate().filter(is_named));
    if named.is_empty() {
        let message = format!(
            "The {} has no listener of this name and port",
            gateway.kind()
        );
        return Err(Problem::new("NoMatchingParent", message));
    }
    let allows = |it: &Listener| {
        it.namespaces
            .include(namespace, &gateway.meta.key.namespace, &objects.namespaces)
    };
    let allowing = named
        .into_iter()
        .filter(|(_, listener)| takes_kind(listener) && allows(listener));
    Some(Vec::from_iter(allowing.map(|(index, _)| index)))
        .filter(|all| !all.is_empty())
        .ok_or_else(|| {
            Problem::new(
                "NotAllowedByListeners",
                "No listener allows routes of this kind and namespace",
            )
        })
}
