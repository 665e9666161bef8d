//! Access to the history: a user who may read an object now may read its past, within a [`Window`].
//!
//! The window begins with the namespace that the rights are in: an earlier one of the same name may
//! have been another tenant's. And a restore brings back rights that had ended. So in the time that
//! a restore has undone, the window ends with the first change to the namespace, a role or a
//! binding. Only a user who may do everything sees the rest.

use std::collections::HashMap;
use std::sync::Arc;

use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::caller::Caller;
use keelson_objects::status::{GroupResource, StatusError};

use super::files::{View, Window};
use super::names::{Name, ROOT};
use super::{History, tenure};

const RBAC: &str = "rbac.authorization.k8s.io";

/// What a query shows of Secrets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reads {
    Values,
    FieldNames,
}

/// Where a caller has a right.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Scope {
    Cluster,
    Namespace(String),
}

impl Scope {
    /// For the verb `get`, `list` or `watch`.
    ///
    /// # Errors
    /// The 403 that the same request about the present would get.
    pub async fn of(caller: &Caller, verb: &str, name: &Name) -> Result<Scope, StatusError> {
        if caller.user.node().is_some() {
            // Its rights follow from the pods that it has now, and it sees other nodes' pods only
            // in part.
            return Err(StatusError::forbidden(
                &GroupResource::new("", "history"),
                "",
                "a node may not read the past",
            ));
        }
        let Name {
            group, resource, ..
        } = name;
        let is_namespace = name.is("", "namespaces");
        let named = if is_namespace { "" } else { &name.name };
        if caller
            .may(RequestInfo {
                verb,
                ..RequestInfo::get(group, resource, "", named)
            })
            .await
        {
            return Ok(Scope::Cluster);
        }
        caller
            .require(RequestInfo {
                verb,
                ..RequestInfo::get(group, resource, &name.namespace, &name.name)
            })
            .await?;
        Ok(Scope::Namespace(
            if is_namespace {
                &name.name
            } else {
                &name.namespace
            }
            .clone(),
        ))
    }

    /// Returns what the caller may see of the objects of `name`, for which [`Scope::of`] has
    /// checked the right to `verb`.
    pub async fn window(
        self,
        history: &Arc<History>,
        view: &Arc<View>,
        caller: &Caller,
        (verb, name): (&str, &Name),
        reads: Reads,
    ) -> Result<Window, StatusError> {
        let (since, scope) = match self {
            Scope::Cluster
                if caller
                    .may(RequestInfo {
                        verb: "*",
                        ..RequestInfo::list("*", "*", "")
                    })
                    .await =>
            {
                return Ok(Window::whole());
            }
            Scope::Cluster => (0, String::new()),
            Scope::Namespace(namespace) => {
                let (stored, _) = caller
                    .cluster
                    .store()
                    .get(&format!("{ROOT}namespaces/{namespace}"))
                    .await?;
                (
                    stored.map_or(i64::MAX, |stored| stored.create_revision),
                    namespace,
                )
            }
        };
        let mut values = None;
        if reads == Reads::Values && name.is("", "secrets") {
            let wanted = Name {
                namespace: scope.clone(),
                ..name.clone()
            };
            values = Some(tenure::readable_values(history, view, caller, verb, wanted).await?);
        }
        let user = caller.user.clone();
        let window = history.read(view, move |history, view| {
            let account = user
                .name
                .strip_prefix("system:serviceaccount:")
                .and_then(|rest| rest.split_once(':'));
            let namespaces = [
                scope.as_str(),
                account.map_or("", |(namespace, _)| namespace),
            ];
            Window::of(view, since, &namespaces, |key| {
                match history.names.split(key) {
                    Some([RBAC, _, namespace, _]) => namespace.is_empty() || namespace == scope,
                    Some(["", "namespaces", _, name]) => name == scope,
                    Some(["", "serviceaccounts", namespace, name]) => {
                        account == Some((namespace, name))
                    }
                    _ => false,
                }
            })
        });
        let mut window = window.await?;
        window.values = values;
        Ok(window)
    }
}

/// What a caller may list, asked once for each resource and namespace.
pub(super) struct Listable<'a> {
    history: &'a Arc<History>,
    view: &'a Arc<View>,
    caller: &'a Caller,
    scopes: HashMap<Name, Option<Scope>>,
    reads: Reads,
    /// The windows computed so far, keyed by scope and by whether they are for Secrets.
    windows: HashMap<(Scope, bool), Window>,
}

impl<'a> Listable<'a> {
    pub fn of(
        history: &'a Arc<History>,
        view: &'a Arc<View>,
        caller: &'a Caller,
        reads: Reads,
    ) -> Listable<'a> {
        Listable {
            history,
            view,
            caller,
            reads,
            scopes: HashMap::new(),
            windows: HashMap::new(),
        }
    }

    /// None: the caller may not list such objects.
    pub async fn window(&mut self, name: &Name) -> Result<Option<&Window>, StatusError> {
        let collection = Name {
            name: String::new(),
            ..name.clone()
        };
        if !self.scopes.contains_key(&collection) {
            let scope = Scope::of(self.caller, "list", &collection).await.ok();
            self.scopes.insert(collection.clone(), scope);
        }
        let Some(scope) = &self.scopes[&collection] else {
            return Ok(None);
        };
        let key = (scope.clone(), name.is("", "secrets"));
        if !self.windows.contains_key(&key) {
            let window = scope.clone().window(
                self.history,
                self.view,
                self.caller,
                ("list", &collection),
                self.reads,
            );
            self.windows.insert(key.clone(), window.await?);
        }
        Ok(self.windows.get(&key))
    }
}
