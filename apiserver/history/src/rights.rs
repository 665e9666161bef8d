//! Who may read an object now may read its past. The exception: rights within a namespace do not reach back to an earlier namespace
//! of the same name, which may have been another tenant's.

use std::collections::HashMap;

use keelson_objects::status::{GroupResource, StatusError};

use super::names::{Name, ROOT};
use crate::caller::Caller;
use crate::request_info::RequestInfo;

/// The first revision that the caller may see, with the verb `get`, `list` or `watch`.
///
/// # Errors
/// The 403 that the same request about the present would get.
pub(super) async fn horizon(caller: &Caller, verb: &str, name: &Name) -> Result<i64, StatusError> {
    if caller.user.node().is_some() {
        // Its rights follow from the pods that it has now, and it sees other nodes' pods only in part.
        return Err(StatusError::forbidden(&GroupResource::new("", "history"), "", "a node may not read the past"));
    }
    let Name { group, resource, .. } = name;
    let is_namespace = name.is("", "namespaces");
    let named = if is_namespace { "" } else { &name.name };
    let everywhere = RequestInfo { verb, ..RequestInfo::get(group, resource, "", named) };
    if caller.may(everywhere).await {
        return Ok(0);
    }
    caller.require(RequestInfo { verb, ..RequestInfo::get(group, resource, &name.namespace, &name.name) }).await?;
    let namespace = if is_namespace { &name.name } else { &name.namespace };
    let (stored, _) = caller.cluster.store().get(&format!("{ROOT}namespaces/{namespace}")).await?;
    Ok(stored.map_or(i64::MAX, |stored| stored.create_revision))
}

/// What a caller may list, asked once for each resource and namespace.
pub(super) struct Listable<'a> {
    caller: &'a Caller,
    horizons: HashMap<Name, i64>,
}

impl Listable<'_> {
    pub fn of(caller: &Caller) -> Listable<'_> {
        Listable { caller, horizons: HashMap::new() }
    }

    pub async fn has(&mut self, name: &Name, revision: i64) -> Result<bool, StatusError> {
        let collection = Name { name: String::new(), ..name.clone() };
        if let Some(horizon) = self.horizons.get(&collection) {
            return Ok(revision >= *horizon);
        }
        let horizon = match horizon(self.caller, "list", &collection).await {
            Err(error) if error.code() == 403 => i64::MAX,
            horizon => horizon?,
        };
        self.horizons.insert(collection, horizon);
        Ok(revision >= horizon)
    }
}
