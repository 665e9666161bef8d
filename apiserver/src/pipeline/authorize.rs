//! Asks the authorizer about a request, and turns a denial into a Status in upstream's words.

use std::sync::Arc;

use keelson_objects::status::{GroupResource, StatusError};

use super::{Pipeline, Request};
use crate::authorization::{self, Attributes, Decision};
use crate::request_info::RequestInfo;
use crate::user::User;

impl Pipeline {
    /// The decision that every request of both ports passes. Returns why it is allowed, if the authorizer says so.
    ///
    /// Before a request is refused, the cache hears of the rights that were given a moment ago.
    pub(crate) async fn authorize_request(
        &self,
        user: &User,
        info: &RequestInfo<'_>,
    ) -> Result<Option<Arc<str>>, StatusError> {
        let attributes = info.attributes(user);
        match self.decide(&attributes) {
            Err(_) if self.cache.caught_up(&self.store).await.is_ok() => self.decide(&attributes),
            decided => decided,
        }
    }

    /// May the user do this, by the rights that the cache knows?
    pub fn authorize(&self, request: &Request) -> Result<(), StatusError> {
        self.permit(&RequestInfo::of(request).attributes(&request.user))
    }

    /// May the user do this with a path that is no resource?
    pub fn authorize_path(&self, user: &User, method: &str, path: &str) -> Result<(), StatusError> {
        self.permit(&RequestInfo::of_path(method, path).attributes(user))
    }

    /// Asks the authorizer; a denial is a Status in upstream's words.
    pub fn permit(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        self.decide(attributes).map(drop)
    }

    fn decide(&self, attributes: &Attributes<'_>) -> Result<Option<Arc<str>>, StatusError> {
        match self.authorizer.authorize(attributes) {
            Decision::Allowed => Ok(None),
            Decision::AllowedBy(reason) => Ok(Some(reason)),
            Decision::Denied(reason) => {
                let why = authorization::denial(attributes, &reason);
                let resource = GroupResource::new(attributes.group, attributes.resource);
                Err(StatusError::forbidden(&resource, attributes.name, why))
            }
        }
    }
}
