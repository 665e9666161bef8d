//! The Ingresses and routes that applications publish, with requests and what their own controller
//! does with those.

use serde::Deserialize;

use super::client_certificates::{Certificates, present};
use super::site::{Got, Site, exchange, ingress, objects, request, with_route};
use super::*;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Application {
    name: String,
    source: String,
    #[serde(default)]
    ingresses: Vec<Published>,
    /// The rules of an HTTPRoute.
    rules: Option<Value>,
    requests: Vec<Value>,
    /// The reason of the event with which all its requests get an error.
    closed: Option<String>,
    /// It is served, but not all requests get what they expect, and an event names this annotation.
    ignored: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Published {
    #[serde(default)]
    annotations: Value,
    #[serde(default)]
    tls: bool,
    paths: Vec<String>,
}

fn objects_of(application: &Application) -> Objects {
    let ingresses = application
        .ingresses
        .iter()
        .enumerate()
        .map(|(number, published)| {
            let mut ingress = ingress("app.test", number, &published.annotations, &published.paths);
            ingress["spec"]["tls"] =
                json!(Vec::from_iter(published.tls.then(
                    || json!({ "hosts": ["app.test"], "secretName": "tls" })
                )));
            ingress
        });
    application
        .rules
        .iter()
        .fold(objects(&Vec::from_iter(ingresses)), with_route)
}

fn pairs(map: &Value) -> Vec<(&str, &str)> {
    map.as_object()
        .into_iter()
        .flatten()
        .filter_map(|(name, value)| Some((name.as_str(), value.as_str()?)))
        .collect()
}

fn is_as_expected(wanted: &Value, got: &Got) -> bool {
    let seen = got.seen();
    let given = [
        ("status", &json!(got.status.as_u16())),
        ("location", &json!(got.header("location"))),
        ("service", &seen["service"]),
        ("uri", &seen["uri"]),
    ];
    given
        .iter()
        .all(|(name, value)| wanted[name].is_null() || wanted[name] == **value)
        && pairs(&wanted["sent"])
            .iter()
            .all(|(name, value)| seen["headers"][name] == *value)
        && pairs(&wanted["returned"])
            .iter()
            .all(|(name, value)| got.header(name) == Some(value))
}

#[tokio::test]
async fn each_works_as_under_its_own_controller_or_has_an_event_that_says_why_not() {
    let all: Vec<Application> =
        serde_yaml_ng::from_str(include_str!("published.yaml")).expect("applications");
    let (certificates, mut wrong) = (Certificates::new(), Vec::new());
    for application in &all {
        let objects = objects_of(application);
        let (site, planned) = (
            Site::of("", &objects).await,
            plan(&objects, &[], &Default::default(), &Default::default()),
        );
        site.trust(Some(certificates.authority("ca")));
        let of_routes = planned
            .routes
            .iter()
            .flat_map(|report| &report.parents)
            .flat_map(|(_, problem)| problem);
        let problems = Vec::from_iter(
            objects
                .ingresses
                .iter()
                .flat_map(|it| &it.problems)
                .chain(planned.conflicts.values())
                .chain(of_routes),
        );
        let mut differences = Vec::new();
        for wanted in &application.requests {
            let stream = match (
                wanted["http"] == true || application.rules.is_some(),
                wanted["certificate"] == true,
            ) {
                (true, _) => site.connect(false).await,
                (false, true) => present(&site, certificates.pair("ann"), "app.test", false).await,
                (false, false) => site.secure().await,
            };
            let line = format!(
                "{} {}",
                wanted["method"].as_str().unwrap_or("GET"),
                wanted["path"].as_str().unwrap_or("/")
            );
            let body = Full::from(vec![b'x'; wanted["body"].as_u64().unwrap_or(0) as usize]);
            let got = exchange(
                stream,
                request(&line, &pairs(&wanted["headers"])).map(|_| body),
            )
            .await;
            differences.extend((!is_as_expected(wanted, &got)).then(|| {
                (
                    got.status,
                    format!("{wanted}: {:?} {}", got.headers, got.seen()),
                )
            }));
        }
        let is_right = match (&application.closed, &application.ignored) {
            (Some(reason), _) => {
                problems.iter().any(|it| it.reason == reason)
                    && differences.iter().all(|it| it.0.is_server_error())
            }
            (_, Some(name)) => problems
                .iter()
                .any(|it| it.message.contains(name) && it.message.ends_with("ignored")),
            _ => true,
        };
        if !is_right
            || differences.is_empty()
                != (application.closed.is_none() && application.ignored.is_none())
        {
            wrong.push(format!(
                "{} ({}): {differences:#?} {problems:?}",
                application.name, application.source
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
