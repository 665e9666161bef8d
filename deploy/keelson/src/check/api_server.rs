//! Sections 1.2 and 3: the API server's authentication, authorization, admission, audit and
//! encryption.

use keelson_machine::cluster::Layout;
use keelson_machine::processes::arguments::Process;
use serde_json::Value;

use super::objects::{Objects, items};
use super::probe::Listener;
use super::process::{FlagChecks, Processes};
use super::report::{Report, fail, pass, unless_found, warn};
use super::{Outcome, Status};

pub async fn evaluate(
    report: &mut Report,
    layout: &Layout,
    processes: &Processes,
    objects: &Objects,
) {
    let server = processes.one("apiserver");
    let listener = Listener {
        layout,
        address: server.address("bind-address", "secure-port"),
        name: "kubernetes",
    };
    report.add(
        "1.2.1",
        "Anonymous requests are rejected",
        anonymous(server, &listener).await,
    );
    report.add(
        "1.2.15",
        "The API server serves no profiles",
        listener.has_no_profiling().await,
    );
    report.add(
        "1.2.29",
        "The API server uses only strong cipher suites",
        listener.has_only_strong_ciphers().await,
    );
    for (id, title, flags) in [
        (
            "1.2.4",
            "The API server has a client certificate for nodes",
            &["kubelet-client-certificate", "kubelet-client-key"][..],
        ),
        (
            "1.2.5",
            "The API server verifies the nodes' certificates",
            &["kubelet-certificate-authority"],
        ),
        (
            "1.2.22",
            "Service account tokens have a key of their own",
            &["service-account-key-file"],
        ),
        (
            "1.2.23",
            "The API server has a client certificate for the store",
            &["etcd-certfile", "etcd-keyfile"],
        ),
        (
            "1.2.24",
            "The API server serves TLS",
            &["tls-cert-file", "tls-private-key-file"],
        ),
        (
            "1.2.25",
            "The API server verifies client certificates",
            &["client-ca-file"],
        ),
        (
            "1.2.26",
            "The API server verifies the store's certificate",
            &["etcd-cafile"],
        ),
    ] {
        report.add(id, title, server.names_files(flags));
    }
    let timeout = server
        .get("request-timeout")
        .unwrap_or_else(|| "60s".to_owned());
    let outcome = match keelson_formats::durations::parse(&timeout) {
        Ok(parsed) if (1..=300).contains(&parsed.as_secs()) => pass(format!("after {timeout}")),
        _ => warn(
            format!("--request-timeout is {timeout}"),
            server.set("request-timeout", "60s"),
        ),
    };
    report.add("1.2.20", "Requests time out", outcome);
    authentication(report, server, objects);
    authorization(report, server, objects);
    admission(report, server);
    audit(report, server);
    encryption(report, server);
}

async fn anonymous(server: &Process, listener: &Listener<'_>) -> Outcome {
    let remediation = server.set("anonymous-auth", "false");
    let get = async |path| listener.get(None, path).await;
    match (
        get("/api/v1/secrets?limit=1").await,
        get("/api/v1/pods?limit=1").await,
        get("/version").await,
    ) {
        (Err(error), ..) | (_, Err(error), _) | (.., Err(error)) => listener.unreachable(&error),
        (Ok(200), ..) | (_, Ok(200), _) => fail(
            "a request without credentials lists Secrets or pods",
            remediation,
        ),
        (Ok(401), _, Ok(401)) => pass("a request without credentials gets 401"),
        (Ok(code), ..) => warn(
            format!(
                "as in Kubernetes they are accepted, for load balancers' health checks; listing Secrets gets {code}"
            ),
            remediation,
        ),
    }
}

fn authentication(report: &mut Report, server: &Process, objects: &Objects) {
    let outcome = match ["token-auth-file", "basic-auth-file"]
        .into_iter()
        .find(|flag| server.get(flag).is_some())
    {
        Some(flag) => fail(format!("--{flag} is set"), server.unset(flag)),
        None => pass("neither --token-auth-file nor --basic-auth-file is set"),
    };
    report.add(
        "1.2.2",
        "No static tokens or passwords are accepted",
        outcome,
    );
    for (id, title, flag, wanted) in [
        (
            "1.2.21",
            "Tokens of deleted service accounts are rejected",
            "service-account-lookup",
            "true",
        ),
        (
            "1.2.30",
            "Service account tokens expire when they were asked to",
            "service-account-extend-token-expiration",
            "false",
        ),
    ] {
        let outcome = match server.get(flag).filter(|value| value != wanted) {
            Some(value) => fail(format!("--{flag} is {value}"), server.set(flag, wanted)),
            None => pass("this is the default, and no option changes it"),
        };
        report.add(id, title, outcome);
    }
    let providers = [
        "oidc-issuer-url",
        "authentication-config",
        "authentication-token-webhook-config-file",
    ];
    let outcome = match providers
        .into_iter()
        .find(|flag| server.get(flag).is_some())
    {
        Some(flag) => pass(format!("--{flag} is set")),
        None => warn(
            "a new cluster knows no provider, so users have certificates, which `keelson certs revoke` can withdraw",
            server.set("authentication-config", "FILE"),
        ),
    };
    report.add(
        "3.1.1",
        "Users log in through an identity provider, not with certificates",
        outcome,
    );
    let delete = "kubectl delete secret -n NAMESPACE NAME, for each that a person uses";
    let outcome = unless_found(&objects.service_account_tokens, Status::Warn, delete);
    report.add(
        "3.1.2",
        "There are no long-lived service account tokens that users could log in with",
        outcome,
    );
    let outcome = unless_found(&objects.bootstrap_tokens, Status::Warn, delete);
    report.add(
        "3.1.3",
        "There are no bootstrap tokens that users could log in with",
        outcome,
    );
}

fn authorization(report: &mut Report, server: &Process, objects: &Objects) {
    let mut modes = match server.document("authorization-config") {
        Some(file) => items(&file["authorizers"])
            .iter()
            .filter_map(|it| it["type"].as_str().map(str::to_owned))
            .collect(),
        None => server.list("authorization-mode"),
    };
    if modes.is_empty() {
        modes = vec!["Node".to_owned(), "RBAC".to_owned()];
    }
    let has = |mode: &str| modes.iter().any(|own| own == mode);
    let (seen, remediation) = (
        format!("the authorizers are {}", modes.join(", ")),
        server.set("authorization-mode", "Node,RBAC"),
    );
    let outcome = match (has("AlwaysAllow"), objects.anybody_is_allowed) {
        (true, _) => fail(&seen, &remediation),
        (_, true) => fail(
            "any authenticated user may list all Secrets",
            "remove the binding or policy that allows it (see 5.1.2)",
        ),
        _ => pass("a user without bindings may not list Secrets"),
    };
    report.add("1.2.6", "Not every request is allowed", outcome);
    for (id, mode) in [("1.2.7", "Node"), ("1.2.8", "RBAC")] {
        let outcome = if has(mode) {
            pass(&seen)
        } else {
            fail(&seen, &remediation)
        };
        report.add(id, &format!("The {mode} authorizer is on"), outcome);
    }
}

/// For a plugin that is off by default.
pub fn optional_plugin(server: &Process, plugin: &str, why_off: &str) -> Outcome {
    let mut enabled = server.list("enable-admission-plugins");
    if enabled.iter().any(|own| own == plugin) {
        return pass("it is in --enable-admission-plugins");
    }
    enabled.push(plugin.to_owned());
    warn(
        format!("it is off by default, because {why_off}"),
        server.set("enable-admission-plugins", &enabled.join(",")),
    )
}

fn admission(report: &mut Report, server: &Process) {
    for (id, plugin, why_off) in [
        (
            "1.2.3",
            "DenyServiceExternalIPs",
            "it rejects Services that Kubernetes accepts",
        ),
        (
            "1.2.9",
            "EventRateLimit",
            "it needs your limits in --admission-control-config-file",
        ),
        (
            "1.2.11",
            "AlwaysPullImages",
            "no pod could start from a loaded image or while its registry is down",
        ),
    ] {
        report.add(
            id,
            &format!("The admission plugin {plugin} is enabled"),
            optional_plugin(server, plugin, why_off),
        );
    }
    for (id, plugin, state, flag) in [
        ("1.2.10", "AlwaysAdmit", "off", "enable-admission-plugins"),
        (
            "1.2.12",
            "ServiceAccount",
            "on",
            "disable-admission-plugins",
        ),
        (
            "1.2.13",
            "NamespaceLifecycle",
            "on",
            "disable-admission-plugins",
        ),
        (
            "1.2.14",
            "NodeRestriction",
            "on",
            "disable-admission-plugins",
        ),
    ] {
        let outcome = match server.list(flag).iter().any(|own| own == plugin) {
            true => fail(
                format!("it is in --{flag}"),
                format!("remove {plugin} from --{flag} and run keelson up"),
            ),
            false => pass(format!("it is {state} by default, and not in --{flag}")),
        };
        report.add(
            id,
            &format!("The admission plugin {plugin} is {state}"),
            outcome,
        );
    }
}

fn audit(report: &mut Report, server: &Process) {
    let log = server.get("audit-log-path");
    let off = || {
        fail(
            "--audit-log-path is not set",
            "remove your own audit-log-path (see keelson config), or keelson upgrade",
        )
    };
    report.add(
        "1.2.16",
        "There is an audit log",
        log.clone().map_or_else(off, pass),
    );
    for (id, title, flag, default, wanted) in [
        (
            "1.2.17",
            "Audit logs are kept for 30 days",
            "audit-log-maxage",
            30,
            30,
        ),
        (
            "1.2.18",
            "10 old audit logs are kept",
            "audit-log-maxbackup",
            4,
            10,
        ),
        (
            "1.2.19",
            "An audit log may grow to 100 MB",
            "audit-log-maxsize",
            20,
            100,
        ),
    ] {
        let value = server
            .get(flag)
            .and_then(|value| value.parse().ok())
            .unwrap_or(default);
        let (seen, remediation) = (
            format!("--{flag} is {value}"),
            server.set(flag, &wanted.to_string()),
        );
        let outcome = match value {
            _ if log.is_none() => off(),
            // Zero means no limit.
            _ if value == 0 || value >= wanted => pass(seen),
            _ if value >= default => warn(
                format!("{seen}; the default is low so that the logs fit a small disk"),
                remediation,
            ),
            _ => fail(seen, remediation),
        };
        report.add(id, title, outcome);
    }
    let policy = server.document("audit-policy-file");
    let remediation = server.set("audit-policy-file", "FILE");
    let is_logged = |rule: &Value| rule["level"] != "None";
    let outcome = match &policy {
        _ if log.is_none() && server.get("audit-webhook-config-file").is_none() => off(),
        Some(policy) if !items(&policy["rules"]).iter().any(is_logged) => {
            fail("no rule of the policy logs anything", &remediation)
        }
        Some(_) => pass("set by --audit-policy-file"),
        None => pass("the built-in policy logs who changed what"),
    };
    report.add("3.2.1", "There is an audit policy", outcome);
    let outcome = match policy
        .map(|policy| level_of_reading_secrets(&policy))
        .as_deref()
    {
        Some("Metadata") => pass("reading a Secret is logged without its content"),
        Some(level) => warn(
            format!("reading a Secret is logged at level {level}, not Metadata"),
            remediation,
        ),
        None => warn(
            "the built-in policy logs changes and not reads, to stay small",
            remediation,
        ),
    };
    report.add(
        "3.2.2",
        "The audit policy covers access to Secrets",
        outcome,
    );
}

/// Returns the audit level of the first rule that applies to any user's GET of any Secret.
fn level_of_reading_secrets(policy: &Value) -> String {
    let covers = |list: &Value, item: &str| {
        items(list).is_empty() || items(list).iter().any(|own| own == item || own == "*")
    };
    let applies = |rule: &&Value| {
        let is_of_secrets = |it: &Value| {
            matches!(it["group"].as_str(), None | Some("" | "*"))
                && covers(&it["resources"], "secrets")
                && items(&it["resourceNames"]).is_empty()
        };
        ["users", "namespaces", "nonResourceURLs"]
            .iter()
            .all(|field| items(&rule[field]).is_empty())
            && covers(&rule["userGroups"], "system:authenticated")
            && covers(&rule["verbs"], "get")
            && (items(&rule["resources"]).is_empty()
                || items(&rule["resources"]).iter().any(is_of_secrets))
    };
    items(&policy["rules"])
        .iter()
        .find(applies)
        .and_then(|rule| rule["level"].as_str())
        .unwrap_or("None")
        .to_owned()
}

/// The provider that writes Secrets.
pub fn encryption_provider(server: &Process) -> Option<String> {
    let file = server.document("encryption-provider-config")?;
    let is_of_secrets = |entry: &&Value| {
        items(&entry["resources"])
            .iter()
            .any(|it| it == "secrets" || it == "*." || it == "*.*")
    };
    let entry = items(&file["resources"]).iter().find(is_of_secrets)?;
    entry["providers"][0].as_object()?.keys().next().cloned()
}

fn encryption(report: &mut Report, server: &Process) {
    const ENABLE: &str = "keelson keys encrypt";
    let outcome = match server.get("encryption-provider-config") {
        Some(file) => pass(file),
        None => fail("--encryption-provider-config is not set", ENABLE),
    };
    report.add("1.2.27", "There is an encryption configuration", outcome);
    let outcome = match encryption_provider(server).filter(|provider| provider != "identity") {
        Some(provider) => pass(format!("they are written with {provider}")),
        None => fail("they are written in plain text", ENABLE),
    };
    report.add("1.2.28", "Secrets are encrypted at rest", outcome);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn options_that_weaken_the_server_fail_their_controls() {
        let flags = "--token-auth-file=t --authorization-mode=AlwaysAllow,RBAC --disable-admission-plugins=NodeRestriction \
            --enable-admission-plugins=AlwaysPullImages --audit-log-path=a --audit-log-maxage=3 --audit-log-maxbackup=0";
        let (server, objects) = (
            Process::new("apiserver".into(), flags.split_whitespace()),
            Objects::default(),
        );
        let mut report = Report::default();
        authentication(&mut report, &server, &objects);
        authorization(&mut report, &server, &objects);
        admission(&mut report, &server);
        audit(&mut report, &server);
        encryption(&mut report, &server);
        report.sort();
        let with = |wanted| {
            report
                .unmet()
                .into_iter()
                .filter(move |(_, status)| *status == wanted)
                .map(|(id, _)| id)
        };
        assert_eq!(
            with(Status::Fail).collect::<Vec<_>>(),
            [
                "1.2.2", "1.2.6", "1.2.7", "1.2.14", "1.2.17", "1.2.27", "1.2.28"
            ]
        );
        assert_eq!(
            with(Status::Warn).collect::<Vec<_>>(),
            ["1.2.3", "1.2.9", "1.2.19", "3.1.1", "3.2.2"]
        );
    }

    #[test]
    fn the_first_general_rule_decides_how_secrets_are_audited() {
        let secrets = json!({ "level": "Metadata", "resources": [{ "group": "", "resources": ["secrets"] }] });
        let level = |rules: Value| level_of_reading_secrets(&json!({ "rules": rules }));
        assert_eq!(
            level(json!([{ "level": "None", "users": ["a"] }, secrets, { "level": "Request" }])),
            "Metadata"
        );
        assert_eq!(
            level(json!([{ "level": "None", "verbs": ["get"] }, secrets])),
            "None"
        );
        assert_eq!(
            level(json!([{ "level": "RequestResponse" }])),
            "RequestResponse"
        );
    }
}
