//! What a request asks for, in the terms of authorization, audit and priority and fairness.
//! Upstream calls it RequestInfo.
//!
//! Both listeners derive it, and the request that the pipeline then executes, from the same verb,
//! [`Target`] and options, so what is authorized is what is done.

use std::borrow::Cow;

use apiserver_cache::query::Options;
use apiserver_registry::user::User;
use keelson_objects::{names, selector};

/// Where Keelson's own API begins.
pub const PREFIX: &str = "/keelson/v1/";

/// The resource that a request names. What it does not name is empty.
#[derive(Debug, Clone, Copy)]
pub struct Target<'a> {
    pub group: &'a str,
    pub version: &'a str,
    pub resource: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
}

#[derive(Debug, Clone, Default)]
pub struct RequestInfo<'a> {
    /// A verb of the API, or an HTTP method in lower case for a path that is no resource.
    pub verb: &'a str,
    pub group: &'a str,
    pub version: &'a str,
    pub resource: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub name: Cow<'a, str>,
    /// The field selector of a list, a watch or a deletecollection. It is empty for other verbs,
    /// which ignore selectors.
    pub field_selector: &'a str,
    pub label_selector: &'a str,
    /// Set for a path that is no resource, and then only the verb is set beside it.
    pub path: &'a str,
}

impl<'a> RequestInfo<'a> {
    pub fn new(verb: &'a str, target: Target<'a>, options: &'a Options) -> RequestInfo<'a> {
        let Target {
            group,
            version,
            resource,
            subresource,
            namespace,
            name,
        } = target;
        let namespace = namespace_of(verb, (group, resource), namespace, name);
        let mut info = RequestInfo {
            verb,
            group,
            version,
            resource,
            subresource,
            namespace,
            name: name.into(),
            ..Self::default()
        };
        match verb {
            // The name of a new object is in the body, so no rule can allow a create by its name.
            "create" if subresource.is_empty() => info.name = "".into(),
            "list" | "watch" | "deletecollection" => {
                (info.field_selector, info.label_selector) =
                    (&options.field_selector, &options.label_selector);
                // A request whose field selector names one object is a request for that object
                // only.
                if let Some(selected) =
                    selected_name(info.field_selector).filter(|_| name.is_empty())
                {
                    info.name = selected.into();
                }
            }
            _ => {}
        }
        info
    }

    /// An empty namespace is the whole cluster.
    pub fn get(
        group: &'a str,
        resource: &'a str,
        namespace: &'a str,
        name: &'a str,
    ) -> RequestInfo<'a> {
        RequestInfo {
            verb: "get",
            group,
            resource,
            namespace,
            name: name.into(),
            ..RequestInfo::default()
        }
    }

    pub fn list(group: &'a str, resource: &'a str, namespace: &'a str) -> RequestInfo<'a> {
        RequestInfo {
            verb: "list",
            group,
            resource,
            namespace,
            ..RequestInfo::default()
        }
    }

    pub fn of_path(method: &'a str, path: &'a str) -> RequestInfo<'a> {
        RequestInfo {
            verb: method,
            path,
            ..RequestInfo::default()
        }
    }

    /// It may go on for hours, and so has no timeout.
    pub fn is_long_running(&self) -> bool {
        self.verb == "watch"
            || matches!(
                self.subresource,
                "attach" | "exec" | "log" | "portforward" | "proxy"
            )
    }

    pub fn attributes<'b>(&'b self, user: &'b User) -> Attributes<'b> {
        let RequestInfo {
            verb,
            group,
            resource,
            subresource,
            namespace,
            path,
            ..
        } = *self;
        Attributes {
            user,
            verb,
            group,
            resource,
            subresource,
            namespace,
            name: &self.name,
            path,
        }
    }
}

/// The user, verb and target of a request that is to be authorized.
#[derive(Debug, Clone, Copy)]
pub struct Attributes<'a> {
    pub user: &'a User,
    /// A verb of the API, or an HTTP method in lower case for a path that is no resource.
    pub verb: &'a str,
    pub group: &'a str,
    pub resource: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
    /// The path of a non-resource request. If it is set, the resource fields are empty.
    pub path: &'a str,
}

impl<'a> From<&Attributes<'a>> for RequestInfo<'a> {
    fn from(attributes: &Attributes<'a>) -> RequestInfo<'a> {
        let Attributes {
            verb,
            group,
            resource,
            subresource,
            namespace,
            name,
            path,
            ..
        } = *attributes;
        let name = Cow::Borrowed(name);
        RequestInfo {
            verb,
            group,
            resource,
            subresource,
            namespace,
            name,
            path,
            ..RequestInfo::default()
        }
    }
}

/// A namespace is in itself: a Role there may allow what is done to it.
pub fn namespace_of<'a>(
    verb: &str,
    resource: (&str, &str),
    namespace: &'a str,
    name: &'a str,
) -> &'a str {
    if resource == ("", "namespaces") && verb != "create" {
        name
    } else {
        namespace
    }
}

/// The name in `metadata.name=x`, if the selector insists on one.
fn selected_name(field_selector: &str) -> Option<String> {
    if !field_selector.contains("metadata.name") {
        return None;
    }
    let selector = selector::field::parse(field_selector).ok()?;
    let name = selector.required("metadata.name")?;
    names::path_segment(name)
        .is_empty()
        .then(|| name.to_owned())
}
