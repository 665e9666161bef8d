//! Keeps revoked certificates out of the node agents' HTTPS ports.
//!
//! An agent verifies a client certificate itself, and then sends a SubjectAccessReview with only
//! the certificate's name and groups. That does not say which of the name's certificates it saw, so
//! all are denied while one is revoked.

use apiserver_cluster::Cluster;
use apiserver_cluster::handler::Exchange;
use apiserver_cluster::request::{Reply, Request};
use apiserver_validation::fields::Fields;
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use super::access::ReviewAccess;
use super::respond;

pub(super) struct UnlessRevoked(pub ReviewAccess);

#[async_trait]
impl Exchange for UnlessRevoked {
    async fn exchange(
        &self,
        cluster: &Cluster,
        request: &Request,
        review: Value,
    ) -> Result<Reply, StatusError> {
        let spec = review.sub("spec");
        let is_of_certificate =
            request.user.node().is_some() && spec.text("uid").is_empty() && !spec.present("extra");
        if is_of_certificate
            && cluster
                .0
                .shared()
                .authenticator
                .revocations
                .lists(spec.text("user"))
        {
            let reason = "a client certificate of this user has been revoked";
            return Ok(respond(
                review,
                json!({ "allowed": false, "denied": true, "reason": reason }),
            ));
        }
        self.0.exchange(cluster, request, review).await
    }
}
