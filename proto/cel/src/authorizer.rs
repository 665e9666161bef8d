//! Questions to the API server's authorizer:
//! `authorizer.group('apps').resource('deployments').check('create').allowed()`.

use std::fmt;

/// Answers the authorization checks that an expression makes.
pub trait Authorizer: fmt::Debug + Send + Sync {
    fn authorize(&self, question: &Question<'_>) -> Decision;
}

/// May this be done?
#[derive(Clone, Debug, PartialEq)]
pub struct Question<'q> {
    /// Namespace and name of the service account that would do it; none for the user whose request
    /// is looked at.
    pub service_account: Option<(&'q str, &'q str)>,
    pub verb: &'q str,
    pub on: Subject<'q>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Subject<'q> {
    Path(&'q str),
    Resource(&'q Resource),
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Resource {
    pub group: Box<str>,
    pub resource: Box<str>,
    pub subresource: Box<str>,
    pub namespace: Box<str>,
    pub name: Box<str>,
    pub field_selector: Box<str>,
    pub label_selector: Box<str>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Decision {
    pub allowed: bool,
    pub reason: String,
    /// Why there is no response.
    pub error: Option<String>,
}

/// A question as far as the expression has put it together.
#[derive(Clone, Debug)]
pub struct Check<'a> {
    pub(crate) authorizer: &'a dyn Authorizer,
    pub(crate) service_account: Option<(Box<str>, Box<str>)>,
    pub(crate) step: Step,
}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    Start,
    Path(Box<str>),
    Group(Box<str>),
    Resource(Resource),
    Decided(Decision),
}

impl<'a> Check<'a> {
    /// The variable `authorizer`.
    pub fn new(authorizer: &'a dyn Authorizer) -> Self {
        Self {
            authorizer,
            service_account: None,
            step: Step::Start,
        }
    }

    /// The variable `authorizer.requestResource`: only the verb is still to be said.
    pub fn on(authorizer: &'a dyn Authorizer, resource: Resource) -> Self {
        Self {
            authorizer,
            service_account: None,
            step: Step::Resource(resource),
        }
    }

    pub(crate) fn type_name(&self) -> &'static str {
        match self.step {
            Step::Start => "kubernetes.authorization.Authorizer",
            Step::Path(_) => "kubernetes.authorization.PathCheck",
            Step::Group(_) => "kubernetes.authorization.GroupCheck",
            Step::Resource(_) => "kubernetes.authorization.ResourceCheck",
            Step::Decided(_) => "kubernetes.authorization.Decision",
        }
    }
}
