//! SelfSubjectReview: who am I? (`kubectl auth whoami`)

use apiserver_cluster::Cluster;
use apiserver_cluster::handler::Exchange;
use apiserver_cluster::request::{Reply, Request};
use apiserver_registry::user::User;
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use serde_json::{Map, Value, json};

use super::respond;

pub(super) struct ReviewSelf;

#[async_trait]
impl Exchange for ReviewSelf {
    async fn exchange(
        &self,
        _cluster: &Cluster,
        request: &Request,
        review: Value,
    ) -> Result<Reply, StatusError> {
        Ok(respond(
            review,
            json!({ "userInfo": information(&request.user) }),
        ))
    }
}

/// UserInfo; what is empty is left out.
pub(super) fn information(user: &User) -> Value {
    let fields = [
        ("username", json!(user.name)),
        ("uid", json!(user.uid)),
        ("groups", json!(user.groups)),
        ("extra", json!(user.extra)),
    ];
    let is_set = |value: &Value| match value {
        Value::String(text) => !text.is_empty(),
        Value::Array(list) => !list.is_empty(),
        Value::Object(map) => !map.is_empty(),
        _ => false,
    };
    let set = fields.into_iter().filter(|(_, value)| is_set(value));
    Value::Object(
        set.map(|(name, value)| (name.to_owned(), value))
            .collect::<Map<_, _>>(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_known_is_told() {
        assert_eq!(
            information(&User::new("bob", &["dev"])),
            json!({ "username": "bob", "groups": ["dev"] })
        );
    }
}
