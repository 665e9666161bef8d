//! Questions in the form of objects: who am I, whose token is this, may they, what may I? Nothing of it is stored.

mod access;
mod revoked;
mod rules;
mod selectors;
mod token;
mod user;

use keelson_objects::{field::FieldError, status::StatusError};
use serde_json::Value;

use crate::{
    registry::Kind,
    request::{Reply, Request},
};
use access::{ReviewAccess, Whose};

const AUTHENTICATION: &str = "authentication.k8s.io";
const AUTHORIZATION: &str = "authorization.k8s.io";

pub fn kinds() -> Vec<Kind> {
    let authentication = |kind, resource| Kind::new(AUTHENTICATION, "v1", kind, resource).cluster_scoped();
    let authorization = |kind, resource| Kind::new(AUTHORIZATION, "v1", kind, resource);
    vec![
        authentication("SelfSubjectReview", "selfsubjectreviews").answered_by(user::ReviewSelf),
        authentication("TokenReview", "tokenreviews").answered_by(token::ReviewToken),
        authorization("LocalSubjectAccessReview", "localsubjectaccessreviews").answered_by(ReviewAccess(Whose::Local)),
        authorization("SelfSubjectAccessReview", "selfsubjectaccessreviews")
            .cluster_scoped()
            .answered_by(ReviewAccess(Whose::Own)),
        authorization("SelfSubjectRulesReview", "selfsubjectrulesreviews")
            .cluster_scoped()
            .answered_by(rules::ReviewRules),
        authorization("SubjectAccessReview", "subjectaccessreviews")
            .cluster_scoped()
            .answered_by(revoked::UnlessRevoked(ReviewAccess(Whose::Anybodys))),
    ]
}

/// The review with its response.
fn respond(mut review: Value, status: Value) -> Reply {
    review["status"] = status;
    Reply::value(201, &review)
}

fn validated(request: &Request, errors: Vec<FieldError>) -> Result<(), StatusError> {
    match errors.is_empty() {
        true => Ok(()),
        false => Err(StatusError::invalid(&request.kind.group, &request.kind.kind, "", &errors)),
    }
}
