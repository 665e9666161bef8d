//! SelfSubjectRulesReview: what may I do in this namespace? (`kubectl auth can-i --list`)

use apiserver_auth::authorization::Rule;
use apiserver_cluster::Cluster;
use apiserver_cluster::handler::Exchange;
use apiserver_cluster::request::{Reply, Request};
use apiserver_validation::fields::Fields;
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use super::respond;

pub(super) struct ReviewRules;

#[async_trait]
impl Exchange for ReviewRules {
    async fn exchange(
        &self,
        cluster: &Cluster,
        request: &Request,
        review: Value,
    ) -> Result<Reply, StatusError> {
        let namespace = review.sub("spec").text("namespace");
        if namespace.is_empty() {
            return Err(StatusError::bad_request("no namespace on request"));
        }
        let rights = cluster.rights(&request.user, namespace);
        let (paths, resources): (Vec<&Rule>, Vec<&Rule>) = rights
            .rules
            .iter()
            .partition(|rule| rule.resources.is_empty());
        let mut status = json!({
            "resourceRules": resources,
            "nonResourceRules": paths,
            "incomplete": rights.is_incomplete,
        });
        if !rights.problems.is_empty() {
            status["evaluationError"] = rights.problems.join(", ").into();
        }
        Ok(respond(review, status))
    }
}
