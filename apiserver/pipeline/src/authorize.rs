//! Asks the authorizer about a request, and turns a denial into a Status in upstream's words.

use std::sync::Arc;

use apiserver_auth::authorization;
use apiserver_auth::authorization::Decision;
use apiserver_auth::request_info::{Attributes, RequestInfo};
use apiserver_cluster::request::Request;
use apiserver_registry::user::User;
use keelson_objects::status::StatusError;

use super::Pipeline;

impl Pipeline {
    /// The decision that every request of both ports passes. Returns why it is allowed, if the
    /// authorizer says so.
    ///
    /// Before a request is refused, the cache catches up with the rights that were granted a moment
    /// ago.
    ///
    /// # Errors
    /// 403, or as upstream 500 where a webhook failed and no other authorizer allowed the request.
    pub async fn authorize_request(
        &self,
        user: &User,
        info: &RequestInfo<'_>,
    ) -> Result<Option<Arc<str>>, StatusError> {
        let mut outcome = authorization::evaluate(self.authorizer.as_ref(), user, info).await;
        if !outcome.is_allowed() && self.cache.caught_up(&self.store).await.is_ok() {
            outcome = match self.authorizer.as_modes() {
                Some(modes) => modes.reconsider(user, info, outcome),
                None => self.authorizer.authorize(&info.attributes(user)).into(),
            };
        }
        match &outcome.error {
            _ if outcome.is_allowed() => Ok(outcome.reason),
            Some(error) => Err(StatusError::internal(error)),
            None => Err(authorization::forbidden(
                &info.attributes(user),
                outcome.reason(),
            )),
        }
    }

    /// May the user do this, by the rights that the cache knows? See [`permit`](Pipeline::permit)
    /// for webhooks.
    pub fn authorize(&self, request: &Request) -> Result<(), StatusError> {
        self.permit(&request.info().attributes(&request.user))
    }

    /// Asks the authorizer; a denial is a Status in upstream's words. This cannot wait, so a
    /// request that reaches an authorization webhook is denied.
    pub fn permit(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        match self.authorizer.authorize(attributes) {
            Decision::Allowed | Decision::AllowedBy(_) => Ok(()),
            Decision::Denied(reason) => Err(authorization::forbidden(attributes, &reason)),
        }
    }
}
