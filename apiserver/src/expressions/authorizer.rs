//! The authorizer, as expressions ask it: `authorizer.group('').resource('pods').check('create').allowed()`.

use std::fmt;

use keelson_cel::{Authorizer, Decision, Question, Resource, Subject};

use crate::authorization::{self, Attributes};
use crate::cluster::Cluster;
use crate::user::User;

/// Asks for a user, or for the service account that the expression names.
pub struct Asker<'a> {
    cluster: &'a Cluster,
    user: &'a User,
    /// What `authorizer.requestResource` is about.
    pub(super) resource: Resource,
}

impl<'a> Asker<'a> {
    pub fn new(cluster: &'a Cluster, user: &'a User, resource: Resource) -> Asker<'a> {
        Asker { cluster, user, resource }
    }
}

impl fmt::Debug for Asker<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "authorizer for {}", self.user.name)
    }
}

impl Authorizer for Asker<'_> {
    fn authorize(&self, question: &Question<'_>) -> Decision {
        let account = question.service_account.map(|(namespace, name)| service_account(namespace, name));
        let none = Resource::default();
        let (resource, path) = match question.on {
            Subject::Path(path) => (&none, path),
            Subject::Resource(resource) => (resource, ""),
        };
        let attributes = Attributes {
            user: account.as_ref().unwrap_or(self.user),
            verb: question.verb,
            group: &resource.group,
            resource: &resource.resource,
            subresource: &resource.subresource,
            namespace: &resource.namespace,
            name: &resource.name,
            path,
        };
        match self.cluster.authorize(&attributes) {
            authorization::Decision::Allowed => Decision { allowed: true, reason: String::new(), error: None },
            authorization::Decision::AllowedBy(by) => Decision { allowed: true, reason: by.to_string(), error: None },
            authorization::Decision::Denied(reason) => Decision { allowed: false, reason, error: None },
        }
    }
}

fn service_account(namespace: &str, name: &str) -> User {
    let mut groups = User::service_account_groups(namespace);
    groups.push(User::AUTHENTICATED.to_owned());
    User { name: format!("{}{namespace}:{name}", User::SERVICE_ACCOUNT), groups, ..User::default() }
}
