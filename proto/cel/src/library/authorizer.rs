//! What an expression can ask the authorizer.

use std::sync::Arc;

use super::{Row, text};
use crate::authorizer::{Check, Question, Resource, Step, Subject};
use crate::error::Error;
use crate::value::Value;

/// A function that fills in one part of a question about a resource.
macro_rules! part {
    ($name:literal, $id:literal, $part:ident) => {
        (
            $name,
            |it| {
                let part = text(&it[1])?.into();
                next(it, |step| match step {
                    Step::Resource(resource) => Ok(Step::Resource(Resource { $part: part, ..resource.clone() })),
                    _ => Err(Error::NoOverload),
                })
            },
            &[($id, ".kubernetes.authorization.ResourceCheck string -> kubernetes.authorization.ResourceCheck")],
        )
    };
}

pub(super) const TABLE: &[Row] = &[
    (
        "path",
        path,
        &[(
            "authorizer_path",
            ".kubernetes.authorization.Authorizer string -> kubernetes.authorization.PathCheck",
        )],
    ),
    (
        "group",
        group,
        &[(
            "authorizer_group",
            ".kubernetes.authorization.Authorizer string -> kubernetes.authorization.GroupCheck",
        )],
    ),
    (
        "serviceAccount",
        service_account,
        &[(
            "authorizer_serviceaccount",
            ".kubernetes.authorization.Authorizer string string -> kubernetes.authorization.Authorizer",
        )],
    ),
    (
        "resource",
        resource,
        &[(
            "groupcheck_resource",
            ".kubernetes.authorization.GroupCheck string -> kubernetes.authorization.ResourceCheck",
        )],
    ),
    part!("subresource", "resourcecheck_subresource", subresource),
    part!("namespace", "resourcecheck_namespace", namespace),
    part!("name", "resourcecheck_name", name),
    part!("fieldSelector", "authorizer_fieldselector", field_selector),
    part!("labelSelector", "authorizer_labelselector", label_selector),
    (
        "check",
        check,
        &[
            (
                "pathcheck_check",
                ".kubernetes.authorization.PathCheck string -> kubernetes.authorization.Decision",
            ),
            (
                "resourcecheck_check",
                ".kubernetes.authorization.ResourceCheck string -> kubernetes.authorization.Decision",
            ),
        ],
    ),
    (
        "errored",
        |it| decided(it, |it| Value::Bool(it.error.is_some())),
        &[(
            "decision_errored",
            ".kubernetes.authorization.Decision -> bool",
        )],
    ),
    (
        "error",
        |it| {
            decided(it, |it| {
                Value::text(it.error.as_deref().unwrap_or_default())
            })
        },
        &[(
            "decision_error",
            ".kubernetes.authorization.Decision -> string",
        )],
    ),
    (
        "allowed",
        |it| decided(it, |it| Value::Bool(it.allowed)),
        &[(
            "decision_allowed",
            ".kubernetes.authorization.Decision -> bool",
        )],
    ),
    (
        "reason",
        |it| decided(it, |it| Value::text(&*it.reason)),
        &[(
            "decision_reason",
            ".kubernetes.authorization.Decision -> string",
        )],
    ),
];

type Result<'a> = std::result::Result<Value<'a>, Error>;

/// The question with its next part.
fn next<'a>(
    it: &[Value<'a>],
    step: impl FnOnce(&Step) -> std::result::Result<Step, Error>,
) -> Result<'a> {
    let Value::Authorizer(check) = &it[0] else {
        return Err(Error::NoOverload);
    };
    Ok(Value::Authorizer(Arc::new(Check {
        step: step(&check.step)?,
        ..Check::clone(check)
    })))
}

fn path<'a>(it: &[Value<'a>]) -> Result<'a> {
    let path = text(&it[1])?;
    if path.trim().is_empty() {
        return Err(Error::text("path must not be empty"));
    }
    next(it, |step| {
        if let Step::Start = step {
            Ok(Step::Path(path.into()))
        } else {
            Err(Error::NoOverload)
        }
    })
}

fn group<'a>(it: &[Value<'a>]) -> Result<'a> {
    let group = text(&it[1])?.into();
    next(it, |step| {
        if let Step::Start = step {
            Ok(Step::Group(group))
        } else {
            Err(Error::NoOverload)
        }
    })
}

fn service_account<'a>(it: &[Value<'a>]) -> Result<'a> {
    let Value::Authorizer(check) = &it[0] else {
        return Err(Error::NoOverload);
    };
    let (namespace, name) = (text(&it[1])?, text(&it[2])?);
    let part = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let good = |text: &str, dots: bool| {
        let inner = |byte: u8| part(byte) || byte == b'-' || (dots && byte == b'.');
        text.bytes().all(inner)
            && text.bytes().next().is_some_and(part)
            && text.bytes().last().is_some_and(part)
    };
    if !good(name, true) || name.len() > 253 {
        return Err(Error::text("Invalid service account name"));
    }
    if !good(namespace, false) || namespace.len() > 63 {
        return Err(Error::text("Invalid service account namespace"));
    }
    let service_account = Some((namespace.into(), name.into()));
    Ok(Value::Authorizer(Arc::new(Check {
        service_account,
        ..Check::clone(check)
    })))
}

fn resource<'a>(it: &[Value<'a>]) -> Result<'a> {
    let resource = text(&it[1])?.into();
    next(it, |step| match step {
        Step::Group(group) => Ok(Step::Resource(Resource {
            group: group.clone(),
            resource,
            ..Resource::default()
        })),
        _ => Err(Error::NoOverload),
    })
}

fn check<'a>(it: &[Value<'a>]) -> Result<'a> {
    let Value::Authorizer(check) = &it[0] else {
        return Err(Error::NoOverload);
    };
    let on = match &check.step {
        Step::Path(path) => Subject::Path(path),
        Step::Resource(resource) => Subject::Resource(resource),
        _ => return Err(Error::NoOverload),
    };
    let service_account = check
        .service_account
        .as_ref()
        .map(|(namespace, name)| (&**namespace, &**name));
    let decision = check.authorizer.authorize(&Question {
        service_account,
        verb: text(&it[1])?,
        on,
    });
    next(it, |_| Ok(Step::Decided(decision)))
}

fn decided<'a>(
    it: &[Value<'a>],
    part: fn(&crate::authorizer::Decision) -> Value<'a>,
) -> Result<'a> {
    match &it[0] {
        Value::Authorizer(check) => match &check.step {
            Step::Decided(decision) => Ok(part(decision)),
            _ => Err(Error::NoOverload),
        },
        _ => Err(Error::NoOverload),
    }
}
