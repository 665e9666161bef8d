//! TokenReview: whose token is this? Webhooks and other servers ask it of tokens that they were
//! shown.

use apiserver_cluster::Cluster;
use apiserver_cluster::handler::Exchange;
use apiserver_cluster::request::{Reply, Request};
use apiserver_validation::fields::Fields;
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use super::respond;
use super::user::information;

pub(super) struct ReviewToken;

#[async_trait]
impl Exchange for ReviewToken {
    async fn exchange(
        &self,
        cluster: &Cluster,
        _request: &Request,
        review: Value,
    ) -> Result<Reply, StatusError> {
        let spec = review.sub("spec");
        let token = spec.text("token");
        if token.is_empty() {
            return Err(StatusError::bad_request(
                "token is required for TokenReview in authentication",
            ));
        }
        let wanted: Vec<String> = match spec.items("audiences") {
            [] => cluster.settings().api_audiences.clone(),
            _ => spec.strings("audiences").map(str::to_owned).collect(),
        };
        let shared = cluster.0.shared();
        let status = match shared
            .authenticator
            .review_token(token, &wanted, shared.authentication_sources())
            .await
        {
            Ok((user, audiences)) => {
                json!({ "authenticated": true, "user": information(&user), "audiences": audiences })
            }
            Err(failure) => json!({ "user": {}, "error": failure.to_string() }),
        };
        Ok(respond(review, status))
    }
}
