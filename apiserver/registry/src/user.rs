//! The identity of the user who makes a request.

use std::collections::BTreeMap;

/// The result of authentication, and the input of authorization and admission.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    pub uid: String,
    pub groups: Vec<String>,
    pub extra: BTreeMap<String, Vec<String>>,
}

impl User {
    pub const MASTERS: &'static str = "system:masters";
    pub const AUTHENTICATED: &'static str = "system:authenticated";
    pub const UNAUTHENTICATED: &'static str = "system:unauthenticated";

    pub const ANONYMOUS: &'static str = "system:anonymous";
    /// The name under which the API server acts on its own account.
    pub const API_SERVER: &'static str = "system:apiserver";
    /// The group of node agents, and what their names begin with; the node follows.
    pub const NODES: &'static str = "system:nodes";
    pub const NODE: &'static str = "system:node:";
    /// What the names of service accounts begin with; namespace and name follow.
    pub const SERVICE_ACCOUNT: &'static str = "system:serviceaccount:";

    /// The groups of a namespace's service accounts.
    pub fn service_account_groups(namespace: &str) -> Vec<String> {
        vec![
            "system:serviceaccounts".to_owned(),
            format!("system:serviceaccounts:{namespace}"),
        ]
    }

    pub fn new(name: impl Into<String>, groups: &[&str]) -> User {
        User {
            name: name.into(),
            groups: groups.iter().map(|group| (*group).to_owned()).collect(),
            ..User::default()
        }
    }

    pub fn in_group(&self, group: &str) -> bool {
        self.groups.iter().any(|own| own == group)
    }

    /// The node that the user is the agent of.
    pub fn node(&self) -> Option<&str> {
        self.name
            .strip_prefix(Self::NODE)
            .filter(|_| self.in_group(Self::NODES))
    }

    /// Returns the user of a request that has no credentials.
    pub fn anonymous() -> User {
        User::new(Self::ANONYMOUS, &[Self::UNAUTHENTICATED])
    }

    /// The API server's own identity, for what it does on its own account.
    pub fn api_server() -> User {
        User::new(Self::API_SERVER, &[User::MASTERS, User::AUTHENTICATED])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_is_known_by_name_and_group() {
        assert_eq!(
            User::new("system:node:n1", &[User::NODES]).node(),
            Some("n1")
        );
        assert_eq!(User::new("system:node:n1", &[]).node(), None);
        assert_eq!(User::new("admin", &[User::NODES]).node(), None);
    }
}
