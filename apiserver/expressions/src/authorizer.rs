//! The authorizer, as expressions ask it:
//! `authorizer.group('').resource('pods').check('create').allowed()`.
//!
//! An expression cannot wait for an authorization webhook. So [`Asker::settle`] evaluates it, sends
//! the first check that needed a webhook, and evaluates it again with that decision known, until no
//! check is open.

use std::fmt;

use apiserver_auth::authorization::Outcome;
use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::Cluster;
use apiserver_registry::user::User;
use keelson_cel::{Authorizer, Decision, Question, Resource, Subject};
use parking_lot::Mutex;

/// Asks for a user, or for the service account that the expression names.
pub struct Asker<'a> {
    cluster: &'a Cluster,
    user: &'a User,
    /// What `authorizer.requestResource` is about.
    pub(super) resource: Resource,
    checks: Mutex<Checks>,
}

/// The checks that need a webhook.
#[derive(Default)]
struct Checks {
    decided: Vec<(Check, Decision)>,
    open: Option<Check>,
}

#[derive(PartialEq)]
struct Check {
    service_account: Option<User>,
    verb: String,
    resource: Resource,
    path: String,
}

impl Check {
    fn new(question: &Question<'_>) -> Check {
        let (resource, path) = match question.on {
            Subject::Path(path) => (Resource::default(), path.to_owned()),
            Subject::Resource(resource) => (resource.clone(), String::new()),
        };
        let service_account = question
            .service_account
            .map(|(namespace, name)| service_account(namespace, name));
        Check {
            service_account,
            verb: question.verb.to_owned(),
            resource,
            path,
        }
    }

    fn info(&self) -> RequestInfo<'_> {
        let Resource {
            group,
            resource,
            subresource,
            namespace,
            name,
            field_selector,
            label_selector,
        } = &self.resource;
        let (verb, path, name) = (self.verb.as_str(), self.path.as_str(), (&**name).into());
        RequestInfo {
            verb,
            group,
            version: "*",
            resource,
            subresource,
            namespace,
            name,
            field_selector,
            label_selector,
            path,
        }
    }
}

impl<'a> Asker<'a> {
    pub fn new(cluster: &'a Cluster, user: &'a User, resource: Resource) -> Asker<'a> {
        Asker {
            cluster,
            user,
            resource,
            checks: Mutex::default(),
        }
    }

    /// What `evaluate` returns once every check in it has its decision. Without a webhook it is
    /// called once. The cost budget of expressions bounds the checks, and with them the rounds.
    pub async fn settle<T>(&self, evaluate: impl Fn() -> T) -> T {
        loop {
            let result = evaluate();
            let Some(check) = self.checks.lock().open.take() else {
                return result;
            };
            let user = check.service_account.as_ref().unwrap_or(self.user);
            let outcome = self.cluster.evaluate(user, &check.info()).await;
            self.checks.lock().decided.push((check, decision(outcome)));
        }
    }
}

impl fmt::Debug for Asker<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "authorizer for {}", self.user.name)
    }
}

impl Authorizer for Asker<'_> {
    fn authorize(&self, question: &Question<'_>) -> Decision {
        let check = Check::new(question);
        let user = check.service_account.as_ref().unwrap_or(self.user);
        if let Some(outcome) = self.cluster.evaluate_locally(user, &check.info()) {
            return decision(outcome);
        }
        let mut checks = self.checks.lock();
        if let Some((_, decision)) = checks.decided.iter().find(|(decided, _)| *decided == check) {
            return decision.clone();
        }
        // Later checks may depend on this one's decision, so they wait for the next round.
        checks.open.get_or_insert(check);
        Decision {
            error: Some("the authorization webhook has not been asked".to_owned()),
            ..Decision::default()
        }
    }
}

fn decision(outcome: Outcome) -> Decision {
    Decision {
        allowed: outcome.is_allowed(),
        reason: outcome.reason().to_owned(),
        error: outcome.error,
    }
}

fn service_account(namespace: &str, name: &str) -> User {
    let mut groups = User::service_account_groups(namespace);
    groups.push(User::AUTHENTICATED.to_owned());
    User {
        name: format!("{}{namespace}:{name}", User::SERVICE_ACCOUNT),
        groups,
        ..User::default()
    }
}
