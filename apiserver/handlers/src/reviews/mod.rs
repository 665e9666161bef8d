//! Questions in the form of objects: who am I, whose token is this, may they, what may I? Nothing
//! of it is stored.

mod access;
mod revoked;
mod rules;
mod selectors;
mod token;
mod user;

use access::{ReviewAccess, Whose};
use apiserver_cluster::handler::{Exchange, Route};
use apiserver_cluster::request::{Reply, Request};
use keelson_objects::field::FieldError;
use keelson_objects::status::StatusError;
use serde_json::Value;

const AUTHENTICATION: &str = "authentication.k8s.io";
const AUTHORIZATION: &str = "authorization.k8s.io";

pub(crate) fn routes() -> [Route<dyn Exchange>; 6] {
    [
        (
            AUTHENTICATION,
            "selfsubjectreviews",
            Box::new(user::ReviewSelf),
        ),
        (AUTHENTICATION, "tokenreviews", Box::new(token::ReviewToken)),
        (
            AUTHORIZATION,
            "localsubjectaccessreviews",
            Box::new(ReviewAccess(Whose::Local)),
        ),
        (
            AUTHORIZATION,
            "selfsubjectaccessreviews",
            Box::new(ReviewAccess(Whose::Own)),
        ),
        (
            AUTHORIZATION,
            "selfsubjectrulesreviews",
            Box::new(rules::ReviewRules),
        ),
        (
            AUTHORIZATION,
            "subjectaccessreviews",
            Box::new(revoked::UnlessRevoked(ReviewAccess(Whose::Anybodys))),
        ),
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
        false => Err(StatusError::invalid(
            &request.kind.group,
            &request.kind.kind,
            "",
            &errors,
        )),
    }
}
