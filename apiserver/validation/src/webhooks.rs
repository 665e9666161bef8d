//! Where a webhook is: a URL, or a Service of the cluster, and the CA that its certificate is
//! verified by.

use keelson_objects::names;
use serde_json::Value;

use super::{Errors, Path};
use crate::fields::Fields;

/// WebhookClientConfig.
pub fn client_config(config: &Value, path: &Path, errors: &mut Errors) {
    match (config.present("url"), config.present("service")) {
        (true, false) => url(config.text("url"), &path.child("url"), errors),
        (false, true) => service(config.sub("service"), &path.child("service"), errors),
        _ => errors.required(path, "exactly one of url or service is required"),
    }
}

fn url(text: &str, path: &Path, errors: &mut Errors) {
    const FORM: &str = "; desired format: https://host[/path]";
    let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
    if text
        .chars()
        .any(|letter| letter.is_control() || letter == ' ')
    {
        errors.required(
            path,
            format!("url must be a valid URL: parse {text:?}: invalid character in URL{FORM}"),
        );
        return;
    }
    if scheme != "https" {
        errors.invalid(
            path,
            scheme,
            format!("'https' is the only allowed URL scheme{FORM}"),
        );
    }
    let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let authority = if scheme.is_empty() {
        ""
    } else {
        rest.split('/').next().unwrap_or_default()
    };
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    if host.is_empty() {
        errors.invalid(path, "", format!("host must be specified{FORM}"));
    }
    if authority.contains('@') {
        errors.invalid(path, user, "user information is not permitted in the URL");
    }
    if !fragment.is_empty() {
        errors.invalid(path, fragment, "fragments are not permitted in the URL");
    }
    if !query.is_empty() {
        errors.invalid(path, query, "query parameters are not permitted in the URL");
    }
}

/// ServiceReference: the port is the Service's.
pub fn reference(service: &Value, path: &Path, errors: &mut Errors) {
    for field in ["name", "namespace"] {
        if service.text(field).is_empty() {
            errors.required(&path.child(field), "");
        }
    }
    let port = service.int("port").unwrap_or(0);
    let wrong = names::port_number(port);
    if !wrong.is_empty() {
        errors.invalid(
            &path.child("port"),
            port,
            format!("port is not valid: {}", wrong.join(", ")),
        );
    }
}

fn service(service: &Value, path: &Path, errors: &mut Errors) {
    reference(service, path, errors);
    let given = service.text("path");
    if matches!(given, "" | "/") {
        return;
    }
    let path = path.child("path");
    let Some(steps) = given.strip_prefix('/') else {
        return errors.invalid(&path, given, "must start with a '/'");
    };
    for (index, step) in steps
        .strip_suffix('/')
        .unwrap_or(steps)
        .split('/')
        .enumerate()
    {
        if step.is_empty() {
            errors.invalid(&path, given, format!("segment[{index}] may not be empty"));
            continue;
        }
        for wrong in names::dns1123_subdomain(step) {
            errors.invalid(&path, given, format!("segment[{index}]: {wrong}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn client_configs_are_validated() {
        let told = |config: Value| {
            let mut errors = Errors::new();
            client_config(&config, &Path::root("c"), &mut errors);
            errors
                .into_vec()
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join("; ")
        };
        let at = |path: &str| json!({"service": {"name": "a", "namespace": "b", "port": 443, "path": path}});
        let table = [
            (json!({"url": "https://hooks.example.com:8443/admit"}), ""),
            (at("/admit/pods/"), ""),
            (at("/"), ""),
            (
                json!({}),
                "c: Required value: exactly one of url or service is required",
            ),
            (
                json!({"url": "http://a"}),
                r#"c.url: Invalid value: "http": 'https' is the only allowed URL scheme; desired format: https://host[/path]"#,
            ),
            (
                json!({"url": "https://u:p@a"}),
                r#"c.url: Invalid value: "u:p": user information is not permitted in the URL"#,
            ),
            (
                json!({"url": "https://a/?b=c"}),
                r#"c.url: Invalid value: "b=c": query parameters are not permitted in the URL"#,
            ),
            (
                at("admit"),
                r#"c.service.path: Invalid value: "admit": must start with a '/'"#,
            ),
            (
                at("/a//b"),
                r#"c.service.path: Invalid value: "/a//b": segment[1] may not be empty"#,
            ),
            (
                json!({"service": {"name": "a", "namespace": "b", "port": 0}}),
                "c.service.port: Invalid value: 0: port is not valid: must be between 1 and 65535, inclusive",
            ),
        ];
        for (config, expected) in table {
            assert_eq!(told(config.clone()), expected, "{config}");
        }
    }
}
