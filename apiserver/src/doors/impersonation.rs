//! Who a request is to be judged as, where its sender asks to act as another (`kubectl --as`).
//!
//! The headers are upstream's (`Impersonate-User`, `-Group`, `-Uid`, `-Extra-…`); each of what they name is a right of its own.

use std::{collections::BTreeMap, sync::Arc};

use actix_web::http::header::HeaderMap;
use keelson_objects::status::StatusError;

use super::path::decode;
use crate::{authorization::Attributes, pipeline::Pipeline, request_info::RequestInfo, user::User};

const PREFIX: &str = "impersonate-";
const EXTRA: &str = "impersonate-extra-";

pub(super) struct Impersonated {
    pub user: Arc<User>,
    /// The verb by which constrained impersonation allowed it, for the audit log. None: by the verb `impersonate`.
    pub constraint: Option<&'static str>,
}

/// Who the sender acts as in this request. None: the headers name nobody.
pub(super) async fn apply(
    pipeline: &Pipeline,
    sender: &User,
    headers: &HeaderMap,
    _request: &RequestInfo<'_>,
) -> Result<Option<Impersonated>, StatusError> {
    let Some((user, asked)) = of_headers(headers).map_err(StatusError::internal)? else { return Ok(None) };
    for asked in &asked {
        pipeline.permit(&asked.attributes(sender))?;
    }
    Ok(Some(Impersonated { user: Arc::new(user), constraint: None }))
}

/// What the sender must be allowed to impersonate, in the terms of the authorizer.
#[derive(Debug, PartialEq, Eq)]
pub struct Asked {
    pub group: &'static str,
    pub resource: &'static str,
    pub subresource: String,
    pub namespace: String,
    pub name: String,
}

impl Asked {
    fn new(group: &'static str, resource: &'static str, name: &str) -> Asked {
        Asked { group, resource, subresource: String::new(), namespace: String::new(), name: name.to_owned() }
    }

    /// The question to the authorizer, if `user` is who asks.
    pub fn attributes<'a>(&'a self, user: &'a User) -> Attributes<'a> {
        Attributes {
            user,
            verb: "impersonate",
            group: self.group,
            resource: self.resource,
            subresource: &self.subresource,
            namespace: &self.namespace,
            name: &self.name,
            path: "",
        }
    }
}

/// The user that the headers describe, and all that has to be allowed for it; None if they describe none.
///
/// # Errors
/// In upstream's words, where they describe a user without a name.
pub fn of_headers(headers: &HeaderMap) -> Result<Option<(User, Vec<Asked>)>, String> {
    if !headers.keys().any(|name| name.as_str().starts_with(PREFIX)) {
        return Ok(None);
    }
    let all = |name: &str| -> Vec<String> {
        headers.get_all(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()).collect()
    };
    let name = all("impersonate-user").into_iter().next().unwrap_or_default();
    let uid = all("impersonate-uid").into_iter().next().unwrap_or_default();
    let mut groups = all("impersonate-group");
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for header in headers.keys() {
        if let Some(key) = header.as_str().strip_prefix(EXTRA) {
            // Percent-encoded, since a header's name holds little.
            extra.insert(decode(key).into_owned(), all(header.as_str()));
        }
    }
    if name.is_empty() {
        return Err("requested impersonation without impersonating a user".to_owned());
    }

    let account = name.strip_prefix(User::SERVICE_ACCOUNT).and_then(|rest| rest.split_once(':'));
    let mut asked = vec![match account {
        Some((namespace, account)) => {
            Asked { namespace: namespace.to_owned(), ..Asked::new("", "serviceaccounts", account) }
        }
        None => Asked::new("", "users", &name),
    }];
    asked.extend(groups.iter().map(|group| Asked::new("", "groups", group)));
    if let Some((namespace, _)) = account.filter(|_| groups.is_empty()) {
        groups = User::service_account_groups(namespace);
    }
    if !uid.is_empty() {
        asked.push(Asked::new("authentication.k8s.io", "uids", &uid));
    }
    for (key, values) in &extra {
        let of_value =
            |value| Asked { subresource: key.clone(), ..Asked::new("authentication.k8s.io", "userextras", value) };
        asked.extend(values.iter().map(|value| of_value(value)));
    }

    // Whoever is impersonated counts as authenticated, but for the one who is not.
    let own = if name == User::ANONYMOUS { User::UNAUTHENTICATED } else { User::AUTHENTICATED };
    if !groups.iter().any(|group| group == User::AUTHENTICATED || group == User::UNAUTHENTICATED) {
        groups.push(own.to_owned());
    }
    Ok(Some((User { name, uid, groups, extra }, asked)))
}

#[cfg(test)]
mod tests {
    use actix_web::http::header::{HeaderName, HeaderValue};

    use super::*;

    fn read(headers: &[(&str, &str)]) -> Result<Option<(User, Vec<Asked>)>, String> {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            let name = HeaderName::from_bytes(name.as_bytes()).expect("a name");
            map.append(name, HeaderValue::from_str(value).expect("a value"));
        }
        of_headers(&map)
    }

    #[test]
    fn headers_describe_a_user_and_the_rights_it_takes() {
        assert_eq!(read(&[("accept", "*/*")]), Ok(None));
        assert!(read(&[("impersonate-group", "system:masters")]).is_err());

        let headers = [
            ("Impersonate-User", "bob"),
            ("Impersonate-Group", "a"),
            ("Impersonate-Group", "b"),
            ("Impersonate-Extra-acme.com%2fProject", "x"),
        ];
        let (user, asked) = read(&headers).expect("right").expect("a user");
        assert_eq!(
            (user.name.as_str(), user.groups),
            ("bob", ["a", "b", User::AUTHENTICATED].map(str::to_owned).to_vec())
        );
        assert_eq!(user.extra["acme.com/project"], ["x"]);
        let asked: Vec<(&str, &str, &str)> =
            asked.iter().map(|asked| (asked.resource, asked.subresource.as_str(), asked.name.as_str())).collect();
        let expected =
            [("users", "", "bob"), ("groups", "", "a"), ("groups", "", "b"), ("userextras", "acme.com/project", "x")];
        assert_eq!(asked, expected);
    }

    #[test]
    fn service_accounts_bring_their_groups() {
        let (user, asked) =
            read(&[("Impersonate-User", "system:serviceaccount:web:default")]).expect("right").expect("a user");
        let groups = ["system:serviceaccounts", "system:serviceaccounts:web", User::AUTHENTICATED];
        assert_eq!(user.groups, groups);
        assert_eq!(asked, [Asked { namespace: "web".to_owned(), ..Asked::new("", "serviceaccounts", "default") }]);
        let (nobody, _) = read(&[("Impersonate-User", User::ANONYMOUS)]).expect("right").expect("a user");
        assert_eq!(nobody.groups, [User::UNAUTHENTICATED]);
    }
}
