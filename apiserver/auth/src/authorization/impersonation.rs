//! Whether a user may act as another in one request (upstream's `filters/impersonation`).
//!
//! The verb `impersonate` on a user gives all of that user's rights. Constrained impersonation
//! (KEP-5284) takes two rights instead: `impersonate:MODE` on the identity, and
//! `impersonate-on:MODE:VERB` on what is requested.

use apiserver_registry::user::User;
use apiserver_validation::{Errors, Path};
use keelson_objects::status::StatusError;
use keelson_objects::{field, names};

use super::{Authorizer, evaluate, forbidden};
use crate::request_info::RequestInfo;

const AUTHENTICATION_GROUP: &str = "authentication.k8s.io";
/// The key of a user's `extra` that names the node of a service account token's pod.
const NODE_NAME: &str = "authentication.kubernetes.io/node-name";
/// The key of `extra` that lists the sender's extra keys, without their values, in the checks of
/// the associated-node mode.
const ASSOCIATED_NODE_KEYS: &str = "authentication.kubernetes.io/associated-node-keys";
/// From this many groups or extra values on, one check with the name `*` is tried first.
const WILDCARD_CHECK_THRESHOLD: usize = 4;

/// An impersonation that was allowed: the user to act as.
pub struct Granted {
    pub user: User,
    /// The verb of the constrained mode that allowed it.
    pub constraint: Option<&'static str>,
}

/// A way in which impersonation can be authorized, each with its own verb.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// A pod's service account acts as the node that the pod runs on.
    AssociatedNode,
    ArbitraryNode,
    ServiceAccount,
    UserInfo,
    Unconstrained,
}

impl Mode {
    const CONSTRAINED: [Mode; 4] = [
        Mode::AssociatedNode,
        Mode::ArbitraryNode,
        Mode::ServiceAccount,
        Mode::UserInfo,
    ];

    fn verb(self) -> &'static str {
        match self {
            Mode::AssociatedNode => "impersonate:associated-node",
            Mode::ArbitraryNode => "impersonate:arbitrary-node",
            Mode::ServiceAccount => "impersonate:serviceaccount",
            Mode::UserInfo => "impersonate:user-info",
            Mode::Unconstrained => "impersonate",
        }
    }

    /// Returns true if this mode is meant for an identity like `wanted`. It checks no permission.
    fn applies(self, sender: &User, wanted: &User) -> bool {
        let is_name_only =
            wanted.uid.is_empty() && wanted.groups.is_empty() && wanted.extra.is_empty();
        let (node, account) = (node_name(&wanted.name), service_account(&wanted.name));
        let runs_on = |node: &str| {
            sender
                .extra
                .get(NODE_NAME)
                .is_some_and(|names| *names == [node])
        };
        match self {
            Mode::AssociatedNode => {
                is_name_only && service_account(&sender.name).is_some() && node.is_some_and(runs_on)
            }
            Mode::ArbitraryNode => is_name_only && node.is_some(),
            Mode::ServiceAccount => is_name_only && account.is_some(),
            Mode::UserInfo => node.is_none() && account.is_none(),
            Mode::Unconstrained => true,
        }
    }

    /// Returns `wanted` as the granted user, with the groups that its name implies.
    fn grant(self, wanted: &User) -> Granted {
        let mut user = wanted.clone();
        if matches!(self, Mode::AssociatedNode | Mode::ArbitraryNode) {
            user.groups = vec![User::NODES.to_owned()];
        }
        if let Some((namespace, _)) =
            service_account(&wanted.name).filter(|_| wanted.groups.is_empty())
        {
            user.groups = User::service_account_groups(namespace);
        }
        let implied = if user.name == User::ANONYMOUS {
            User::UNAUTHENTICATED
        } else {
            User::AUTHENTICATED
        };
        if !user.in_group(implied) && !user.in_group(User::UNAUTHENTICATED) {
            user.groups.push(implied.to_owned());
        }
        Granted {
            user,
            constraint: (self != Mode::Unconstrained).then(|| self.verb()),
        }
    }
}

/// Splits a service account's user name into namespace and name. Returns `None` if no
/// ServiceAccount can have that name.
fn service_account(user: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user.strip_prefix(User::SERVICE_ACCOUNT)?.split_once(':')?;
    (names::dns1123_label(namespace).is_empty() && names::dns1123_subdomain(name).is_empty())
        .then_some((namespace, name))
}

/// Returns the node's name if `user` is a valid `system:node:NAME`.
fn node_name(user: &str) -> Option<&str> {
    user.strip_prefix(User::NODE)
        .filter(|name| names::dns1123_subdomain(name).is_empty())
}

/// Checks whether `sender` may impersonate `wanted` for this request. Tries the constrained modes
/// in upstream's order, and then the verb `impersonate`.
///
/// # Errors
///
/// Forbidden. It names the right that is missing in the first constrained mode that allows this
/// user name, or else for `impersonate`.
pub async fn authorize(
    authorizer: &dyn Authorizer,
    sender: &User,
    wanted: &User,
    request: &RequestInfo<'_>,
) -> Result<Granted, StatusError> {
    let mut constrained_error = None;
    for mode in Mode::CONSTRAINED
        .into_iter()
        .filter(|mode| mode.applies(sender, wanted))
    {
        // As upstream, this mode's checks are the same on all nodes, so a webhook's response is
        // cached for all of them.
        let on_any_node = (mode == Mode::AssociatedNode).then(|| User {
            extra: [(
                ASSOCIATED_NODE_KEYS.to_owned(),
                sender.extra.keys().cloned().collect(),
            )]
            .into(),
            ..sender.clone()
        });
        let attempt = Attempt {
            authorizer,
            sender: on_any_node.as_ref().unwrap_or(sender),
            wanted,
            mode,
        };
        if attempt.check_name().await.is_ok() {
            match attempt.check_constrained(request).await {
                Ok(()) => return Ok(mode.grant(wanted)),
                Err(error) => constrained_error = constrained_error.or(Some(error)),
            }
        }
    }
    let attempt = Attempt {
        authorizer,
        sender,
        wanted,
        mode: Mode::Unconstrained,
    };
    let checked = async {
        attempt.check_name().await?;
        attempt.check_details().await
    };
    checked
        .await
        .map(|()| Mode::Unconstrained.grant(wanted))
        .map_err(|error| constrained_error.unwrap_or(error))
}

/// The authorization checks for one impersonation in one mode.
struct Attempt<'a> {
    authorizer: &'a dyn Authorizer,
    sender: &'a User,
    wanted: &'a User,
    mode: Mode,
}

impl<'a> Attempt<'a> {
    /// Fails with Forbidden unless the sender is authorized for `info`.
    async fn check(&self, info: RequestInfo<'_>) -> Result<(), StatusError> {
        let outcome = evaluate(self.authorizer, self.sender, &info).await;
        if outcome.is_allowed() {
            return Ok(());
        }
        let explanation: Vec<&str> = outcome
            .error
            .as_deref()
            .into_iter()
            .chain(outcome.reason.as_deref())
            .collect();
        Err(forbidden(
            &info.attributes(self.sender),
            &explanation.join(": "),
        ))
    }

    /// Describes this mode's impersonation verb on `resource` and `name`, for the authorizer.
    fn request_on(&self, resource: &'a str, name: &'a str) -> RequestInfo<'a> {
        let is_core =
            self.mode == Mode::Unconstrained && !matches!(resource, "uids" | "userextras");
        let group = if is_core { "" } else { AUTHENTICATION_GROUP };
        RequestInfo {
            verb: self.mode.verb(),
            group,
            version: "v1",
            resource,
            name: name.into(),
            ..Default::default()
        }
    }

    /// Checks that the sender may impersonate the wanted user, service account or node by name.
    async fn check_name(&self) -> Result<(), StatusError> {
        let name = self.wanted.name.as_str();
        let info = match (self.mode, service_account(name)) {
            (Mode::AssociatedNode, _) => self.request_on("nodes", "*"),
            (Mode::ArbitraryNode, _) => {
                self.request_on("nodes", name.strip_prefix(User::NODE).unwrap_or(name))
            }
            (_, Some((namespace, account))) => RequestInfo {
                namespace,
                ..self.request_on("serviceaccounts", account)
            },
            (_, None) => self.request_on("users", name),
        };
        self.check(info).await
    }

    /// Checks the rest of a constrained mode: `impersonate-on` for the request, and the wanted UID,
    /// groups and extras.
    async fn check_constrained(&self, request: &RequestInfo<'_>) -> Result<(), StatusError> {
        let verb = format!(
            "{}:{}",
            self.mode.verb().replace("impersonate:", "impersonate-on:"),
            request.verb
        );
        self.check(RequestInfo {
            verb: &verb,
            ..request.clone()
        })
        .await?;
        if let Some((resource, name, why)) = never_constrained(self.wanted) {
            return Err(forbidden(
                &self.request_on(resource, name).attributes(self.sender),
                &why,
            ));
        }
        self.check_details().await
    }

    /// Checks that the sender may impersonate the wanted UID, each group and each extra value.
    async fn check_details(&self) -> Result<(), StatusError> {
        let User {
            uid, groups, extra, ..
        } = self.wanted;
        if !uid.is_empty() {
            self.check(self.request_on("uids", uid)).await?;
        }
        if !self
            .allows_by_wildcard(groups.len(), self.request_on("groups", "*"))
            .await
        {
            for group in groups {
                self.check(self.request_on("groups", group)).await?;
            }
        }
        let count = extra.values().map(Vec::len).sum();
        if !self
            .allows_by_wildcard(
                count,
                RequestInfo {
                    subresource: "*",
                    ..self.request_on("userextras", "*")
                },
            )
            .await
        {
            for (key, values) in extra {
                for value in values {
                    self.check(RequestInfo {
                        subresource: key,
                        ..self.request_on("userextras", value)
                    })
                    .await?;
                }
            }
        }
        Ok(())
    }

    /// Returns true if one check of `wildcard` allows all `count` values. It is tried only in
    /// constrained modes, and for many values.
    async fn allows_by_wildcard(&self, count: usize, wildcard: RequestInfo<'_>) -> bool {
        self.mode != Mode::Unconstrained
            && count >= WILDCARD_CHECK_THRESHOLD
            && self.check(wildcard).await.is_ok()
    }
}

/// Finds a group or extra of `wanted` that no constrained mode may grant, such as `system:masters`.
/// Returns its resource, its name and the reason.
fn never_constrained(wanted: &User) -> Option<(&'static str, &'static str, String)> {
    let not_allowed = |what: &str| format!("impersonating {what} is not allowed");
    if wanted.in_group("") {
        return Some(("groups", "", not_allowed("the empty string group")));
    }
    if wanted.in_group(User::MASTERS) {
        return Some((
            "groups",
            User::MASTERS,
            not_allowed("the system:masters group"),
        ));
    }
    let why = wanted.extra.iter().find_map(|(key, values)| {
        let mut errors = Errors::new();
        apiserver_validation::names::domain_prefixed_path(
            key,
            &Path::root("extra.key"),
            &mut errors,
        );
        if key.is_empty() {
            Some(not_allowed("the empty string key in extra"))
        } else if !errors.is_empty() {
            Some(format!(
                "{}: {}",
                not_allowed("an invalid key in extra"),
                field::aggregate(&errors.into_vec())
            ))
        } else if *key != key.to_lowercase() {
            Some(format!(
                "{}: {key:?}",
                not_allowed("a non-lowercase key in extra")
            ))
        } else {
            values
                .iter()
                .any(String::is_empty)
                .then(|| not_allowed("the empty string value in extra"))
        }
    });
    why.map(|why| ("userextras", "", why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_follow_from_the_name_and_the_mode() {
        let (accounts, authenticated) = ("system:serviceaccounts", User::AUTHENTICATED);
        let table: [(Mode, &str, &[&str]); 5] = [
            (
                Mode::Unconstrained,
                "system:serviceaccount:a:b",
                &[accounts, "system:serviceaccounts:a", authenticated],
            ),
            (
                Mode::Unconstrained,
                "system:serviceaccount:a:b:c",
                &[authenticated],
            ),
            (Mode::Unconstrained, "system:node:a", &[authenticated]),
            (
                Mode::ArbitraryNode,
                "system:node:a",
                &[User::NODES, authenticated],
            ),
            (Mode::UserInfo, User::ANONYMOUS, &[User::UNAUTHENTICATED]),
        ];
        for (mode, name, groups) in table {
            assert_eq!(
                mode.grant(&User::new(name, &[])).user.groups,
                groups,
                "{name}"
            );
        }
    }

    #[test]
    fn a_pod_is_associated_with_its_own_node_only() {
        let extra = [(NODE_NAME.to_owned(), vec!["a".to_owned()])].into();
        let pod = User {
            extra,
            ..User::new("system:serviceaccount:kube-system:agent", &[])
        };
        let person = User {
            name: "bob".to_owned(),
            ..pod.clone()
        };
        let applies = |sender, name, groups: &[&str]| {
            Mode::AssociatedNode.applies(sender, &User::new(name, groups))
        };
        assert!(applies(&pod, "system:node:a", &[]));
        assert!(!applies(&pod, "system:node:b", &[]) && !applies(&pod, "system:node:a", &["more"]));
        assert!(!applies(&person, "system:node:a", &[]));
    }
}
