//! Authorizes reads of the node's endpoints. The API server decides, as it does for its own
//! resources.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use http::{HeaderMap, Method, Response, StatusCode, header};
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec, UserInfo};
use k8s_openapi::api::authorization::v1::{
    ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec,
};
use keelson_process::identity::Identity;
use nodeagent_pods::context::Context;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tonic::body::Body;

use super::{PLAIN, text};
use crate::tls;

/// How long a response of the API server holds, and how many are kept.
const HOLDS: Duration = Duration::from_secs(30);
const KEPT: usize = 256;

pub struct Authorizer {
    context: Context,
    /// Cached authorization decisions, keyed by a hash of the caller and of what it requests.
    verdicts: Mutex<HashMap<[u8; 32], (Instant, Verdict)>>,
}

/// `Err`: the response to a client that may not.
type Verdict = Result<(), (StatusCode, String)>;

impl Authorizer {
    pub fn new(context: Context) -> Authorizer {
        Authorizer {
            context,
            verdicts: Mutex::default(),
        }
    }

    /// `Err`: the response for who may not.
    pub async fn permit(
        &self,
        peer: Option<&Identity>,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
    ) -> Result<(), Response<Body>> {
        // The API server has asked itself before it handed the request on.
        if tls::only_api_servers(peer).is_ok() {
            return Ok(());
        }
        let bearer = headers
            .get(header::AUTHORIZATION)
            .and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
        let (verb, subresources) = (verb(method), subresources(path));
        let mut key = Sha256::new();
        for part in [
            peer.map(|peer| format!("{peer:?}"))
                .unwrap_or_default()
                .as_str(),
            bearer.unwrap_or_default(),
            verb,
            subresources[0],
        ] {
            key.update(part.len().to_le_bytes());
            key.update(part);
        }
        let key: [u8; 32] = key.finalize().into();
        let known = self
            .verdicts
            .lock()
            .get(&key)
            .filter(|(since, _)| since.elapsed() < HOLDS)
            .cloned();
        let verdict = match known {
            Some((_, verdict)) => verdict,
            None => {
                let verdict = self.ask(peer, bearer, verb, subresources).await;
                let mut verdicts = self.verdicts.lock();
                if verdicts.len() >= KEPT {
                    verdicts.clear();
                }
                verdicts.insert(key, (Instant::now(), verdict.clone()));
                verdict
            }
        };
        verdict.map_err(|(code, why)| text(code, PLAIN, why))
    }

    async fn ask(
        &self,
        peer: Option<&Identity>,
        bearer: Option<&str>,
        verb: &str,
        subresources: &[&str],
    ) -> Verdict {
        let user = match (peer, bearer) {
            (Some(peer), _) => Some(UserInfo {
                username: Some(peer.common_name.clone()),
                groups: Some(
                    [
                        peer.organizations.as_slice(),
                        &["system:authenticated".to_owned()],
                    ]
                    .concat(),
                ),
                ..UserInfo::default()
            }),
            (None, Some(token)) => self.user_of(token).await?,
            (None, None) => None,
        };
        let user = user.ok_or((StatusCode::UNAUTHORIZED, "Unauthorized".to_owned()))?;
        for subresource in subresources {
            if self.allows(user.clone(), verb, subresource).await? {
                return Ok(());
            }
        }
        let (name, subresources) = (user.username.unwrap_or_default(), subresources.join(" "));
        let why = format!(
            "Forbidden (user={name}, verb={verb}, resource=nodes, subresource(s)=[{subresources}])\n"
        );
        Err((StatusCode::FORBIDDEN, why))
    }

    async fn allows(
        &self,
        user: UserInfo,
        verb: &str,
        subresource: &str,
    ) -> Result<bool, (StatusCode, String)> {
        let spec = SubjectAccessReviewSpec {
            user: user.username,
            groups: user.groups,
            uid: user.uid,
            extra: user.extra,
            resource_attributes: Some(ResourceAttributes {
                verb: Some(verb.to_owned()),
                version: Some("v1".to_owned()),
                resource: Some("nodes".to_owned()),
                subresource: Some(subresource.to_owned()),
                name: Some(self.context.node.name.clone()),
                ..ResourceAttributes::default()
            }),
            ..SubjectAccessReviewSpec::default()
        };
        let review = SubjectAccessReview {
            spec,
            ..SubjectAccessReview::default()
        };
        let review = self
            .context
            .client
            .all::<SubjectAccessReview>()
            .create(&review)
            .await
            .map_err(review_failed)?;
        Ok(review.status.is_some_and(|status| status.allowed))
    }

    async fn user_of(&self, token: &str) -> Result<Option<UserInfo>, (StatusCode, String)> {
        let spec = TokenReviewSpec {
            token: token.to_owned(),
            ..TokenReviewSpec::default()
        };
        let review = TokenReview {
            spec,
            ..TokenReview::default()
        };
        let review = self
            .context
            .client
            .all::<TokenReview>()
            .create(&review)
            .await
            .map_err(review_failed)?;
        Ok(review
            .status
            .filter(|status| status.authenticated == Some(true))
            .and_then(|status| status.user))
    }
}

fn review_failed(error: keelson_client::Error) -> (StatusCode, String) {
    (
        StatusCode::INTERNAL_SERVER_ERROR,
        format!("Authorization error: {error}\n"),
    )
}

fn verb(method: &Method) -> &'static str {
    match *method {
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        _ => "get",
    }
}

/// Each part of what a node tells is a subresource of it. Any one of them is enough (KEP-2862).
fn subresources(path: &str) -> &'static [&'static str] {
    const PARTS: [(&str, &[&str]); 7] = [
        ("/stats", &["stats"]),
        ("/metrics", &["metrics"]),
        ("/logs", &["log"]),
        ("/pods", &["pods", "proxy"]),
        ("/runningpods", &["pods", "proxy"]),
        ("/healthz", &["healthz", "proxy"]),
        ("/configz", &["configz", "proxy"]),
    ];
    let is_below = |part: &str| {
        path.strip_prefix(part)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    PARTS
        .into_iter()
        .find_map(|(part, names)| is_below(part).then_some(names))
        .unwrap_or(&["proxy"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_subresources() {
        let table = [
            ("/metrics/resource", "metrics"),
            ("/metrics", "metrics"),
            ("/metricsx", "proxy"),
            ("/stats/summary", "stats"),
            ("/logs/", "log"),
            ("/pods", "pods proxy"),
            ("/configz", "configz proxy"),
        ];
        for (path, name) in table {
            assert_eq!(subresources(path).join(" "), name, "{path}");
        }
    }
}
