//! What a request asks for, in the terms of authorization, audit and priority and fairness. Upstream calls it RequestInfo.
//!
//! For a kind that this server serves it is derived from the [`Request`] that the pipeline then executes, on both ports, so what
//! is authorized is what is done.

use std::borrow::Cow;

use keelson_objects::{names, selector};

use crate::authorization::Attributes;
use crate::registry::Verb;
use crate::request::Request;
use crate::user::User;

#[derive(Debug, Clone, Default)]
pub(crate) struct RequestInfo<'a> {
    /// A verb of the API, or an HTTP method in lower case for a path that is no resource.
    pub verb: &'a str,
    pub group: &'a str,
    pub version: &'a str,
    pub resource: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub name: Cow<'a, str>,
    /// Of a list, a watch or a deletecollection; empty for other verbs, which ignore them.
    pub field_selector: &'a str,
    pub label_selector: &'a str,
    /// Set for a path that is no resource, and then only the verb is set beside it.
    pub path: &'a str,
}

impl<'a> RequestInfo<'a> {
    pub fn of(request: &'a Request) -> RequestInfo<'a> {
        let kind = &request.kind;
        // A namespace is in itself: a Role there may allow it.
        let is_namespace = kind.group.is_empty() && kind.resource == "namespaces";
        let info = RequestInfo {
            verb: request.verb.name(),
            group: &kind.group,
            version: &kind.version,
            resource: &kind.resource,
            subresource: &request.subresource,
            namespace: if is_namespace && request.verb != Verb::Create { &request.name } else { &request.namespace },
            name: Cow::Borrowed(&request.name),
            ..RequestInfo::default()
        };
        info.selecting(&request.options.field_selector, &request.options.label_selector)
    }

    pub fn of_path(method: &'a str, path: &'a str) -> RequestInfo<'a> {
        RequestInfo { verb: method, path, ..RequestInfo::default() }
    }

    /// Adds the selectors where the verb heeds them. Who selects one object by its name asks for that object only.
    pub fn selecting(mut self, field_selector: &'a str, label_selector: &'a str) -> RequestInfo<'a> {
        if matches!(self.verb, "list" | "watch" | "deletecollection") {
            (self.field_selector, self.label_selector) = (field_selector, label_selector);
            if let Some(name) = selected_name(field_selector).filter(|_| self.name.is_empty()) {
                self.name = Cow::Owned(name);
            }
        }
        self
    }

    pub fn attributes<'b>(&'b self, user: &'b User) -> Attributes<'b> {
        let RequestInfo { verb, group, resource, subresource, namespace, path, .. } = *self;
        Attributes { user, verb, group, resource, subresource, namespace, name: &self.name, path }
    }
}

impl<'a> From<&Attributes<'a>> for RequestInfo<'a> {
    fn from(attributes: &Attributes<'a>) -> RequestInfo<'a> {
        let Attributes { verb, group, resource, subresource, namespace, name, path, .. } = *attributes;
        let name = Cow::Borrowed(name);
        RequestInfo { verb, group, resource, subresource, namespace, name, path, ..RequestInfo::default() }
    }
}

/// The name in `metadata.name=x`, if the selector insists on one.
fn selected_name(field_selector: &str) -> Option<String> {
    if !field_selector.contains("metadata.name") {
        return None;
    }
    let selector = selector::field::parse(field_selector).ok()?;
    let name = selector.required("metadata.name")?;
    names::path_segment(name).is_empty().then(|| name.to_owned())
}
