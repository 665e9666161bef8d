//! Which earlier values of Secrets a caller may read: those that the caller could have read, or has
//! written, at the time.
//!
//! The history proves a right at an earlier time only for a binding that names the user. It does
//! not know when somebody joined a group. A ServiceAccount gets no earlier value, because anybody
//! who may create a pod in its namespace can act as it.

use std::io;
use std::sync::Arc;

use apiserver_auth::authorization::{GROUP as RBAC, Rule};
use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::caller::Caller;
use apiserver_registry::user::User;
use apiserver_storage::author::Author;
use keelson_objects::status::StatusError;
use prost::Message as _;
use serde_json::Value;

use super::files::{Record, Values, View, Window};
use super::names::Name;
use super::{History, stored};

/// Each binding and each role takes a scan of the history.
const MAX_BINDINGS: usize = 16;
const MAX_REVISIONS: usize = 1000;

/// A binding that names the user.
struct Binding {
    name: Name,
    role: Name,
}

/// Returns the values that the caller may read of the Secrets of `wanted`. Its namespace is the one
/// in which the caller has the right to `verb`, or empty for the cluster.
pub(super) async fn readable_values(
    history: &Arc<History>,
    view: &Arc<View>,
    caller: &Caller,
    verb: &str,
    wanted: Name,
) -> Result<Values, StatusError> {
    let (user, verb) = (caller.user.clone(), verb.to_owned());
    let is_person = !user.name.starts_with(User::SERVICE_ACCOUNT);
    let bindings = if is_person {
        bindings_of(caller, &wanted.namespace)
    } else {
        Vec::new()
    };
    let present = caller.cluster.snapshot("", "secrets").unwrap_or_default();
    let read = history.read(view, move |history, view| {
        let request = RequestInfo { verb: &verb, ..RequestInfo::get("", "secrets", &wanted.namespace, &wanted.name) };
        let allows = |role: &Value| Rule::of_role(role).iter().any(|rule| rule.allows(&request.attributes(&user)));
        let mut since = i64::MAX;
        for Binding { name, role } in &bindings {
            let allowed_since = holds_since(history, view, role, allows)?;
            if allowed_since < since {
                let binds = |binding: &Value| bound_role(binding, &user).as_ref() == Some(role);
                since = since.min(allowed_since.max(holds_since(history, view, name, binds)?));
            }
        }
        let is_wanted = |namespace: &str| wanted.namespace.is_empty() || namespace == wanted.namespace;
        let is_key = |key: &[u8]| matches!(history.names.split(key), Some(["", "secrets", it, _]) if is_wanted(it));
        let is_own = |record: &Record| {
            is_person && Author::decode(&record.author[..]).is_ok_and(|author| author.user == user.name)
        };
        let mut values = Values::since(view, since, is_key, is_own)?;
        let prefix = history.names.key(&Name { namespace: String::new(), name: String::new(), ..wanted.clone() });
        let prefix = prefix.map_err(io::Error::other)?;
        for entry in present.iter().filter(|entry| is_wanted(entry.namespace())) {
            values.add(format!("{prefix}{}", entry.key()).into(), entry.revision());
        }
        Ok(values)
    });
    read.await
}

/// Returns the present bindings that name the caller, in the cluster and in a namespace.
fn bindings_of(caller: &Caller, namespace: &str) -> Vec<Binding> {
    let mut bindings = Vec::new();
    for (resource, namespace) in [("rolebindings", namespace), ("clusterrolebindings", "")] {
        let all = caller.cluster.snapshot(RBAC, resource).unwrap_or_default();
        for entry in all.iter().filter(|entry| entry.namespace() == namespace) {
            let role = entry
                .value()
                .ok()
                .and_then(|binding| bound_role(&binding, &caller.user));
            bindings.extend(role.map(|role| Binding {
                name: rbac_name(resource, namespace, entry.name()),
                role,
            }));
        }
    }
    bindings.truncate(MAX_BINDINGS);
    bindings
}

/// Returns the role that a binding gives to the user by name.
fn bound_role(binding: &Value, user: &User) -> Option<Name> {
    let is_user =
        |subject: &Value| subject["kind"] == "User" && subject["name"] == user.name.as_str();
    if !binding["subjects"].as_array()?.iter().any(is_user) {
        return None;
    }
    let role = binding["roleRef"]["name"].as_str()?;
    Some(match binding["roleRef"]["kind"].as_str()? {
        "ClusterRole" => rbac_name("clusterroles", "", role),
        _ => rbac_name("roles", binding["metadata"]["namespace"].as_str()?, role),
    })
}

fn rbac_name(resource: &str, namespace: &str, name: &str) -> Name {
    let [group, resource, namespace, name] = [RBAC, resource, namespace, name].map(str::to_owned);
    Name {
        group,
        resource,
        namespace,
        name,
    }
}

/// Returns the revision since which every value of the object has met the condition, or `i64::MAX`
/// if its last one does not.
fn holds_since(
    history: &History,
    view: &View,
    name: &Name,
    condition: impl Fn(&Value) -> bool,
) -> io::Result<i64> {
    let Ok(key) = history.names.key(name) else {
        return Ok(i64::MAX);
    };
    let records = Window::whole().admit_all(view.of_key(key.as_bytes(), MAX_REVISIONS)?);
    let mut holds = vec![false; records.len()];
    view.each_value(&Vec::from_iter(&records), |index, value| {
        holds[index] = !records[index].is_deleted()
            && stored::parse(value).is_some_and(|object| condition(&object));
        Ok(())
    })?;
    let unbroken = records.iter().zip(holds).take_while(|(_, holds)| *holds);
    Ok(unbroken
        .last()
        .map_or(i64::MAX, |(oldest, _)| oldest.record.revision))
}
