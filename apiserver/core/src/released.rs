//! What earlier releases offered, and the code no longer uses.

use std::sync::Arc;

use keelson_objects::status::StatusError;
use keelson_process::identity::Identity;

use crate::authentication::{Authenticator, authenticated};
use crate::pipeline::Pipeline;
use crate::request_info::RequestInfo;
use crate::user::User;

impl Authenticator {
    /// The user of a verified client certificate: CN is the name, O are the groups.
    pub fn certificate_user(identity: Identity) -> Arc<User> {
        authenticated(User { name: identity.common_name, groups: identity.organizations, ..User::default() })
    }
}

impl Pipeline {
    /// May the user do this with a path that is no resource? See [`permit`](Pipeline::permit) for webhooks.
    pub fn authorize_path(&self, user: &User, method: &str, path: &str) -> Result<(), StatusError> {
        self.permit(&RequestInfo::of_path(method, path).attributes(user))
    }
}
