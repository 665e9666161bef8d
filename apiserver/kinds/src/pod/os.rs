//! What a pod may not say for its operating system, and the rules of `windowsOptions`.
//!
//! No node here runs Windows, but charts carry such workloads beside the others, and they must be
//! validated as upstream validates them.

use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, names};
use serde_json::Value;

use super::containers::each_container;

const NOT_FOR_WINDOWS: &str = "cannot be set for a windows pod";
const LINUX_IN_SPEC: [&str; 4] = ["hostUsers", "hostPID", "hostIPC", "shareProcessNamespace"];
/// The Linux-only fields of a security context. The list covers pods and containers, neither of
/// which has all of them.
const LINUX_IN_CONTEXT: [&str; 16] = [
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "fsGroup",
    "fsGroupChangePolicy",
    "sysctls",
    "capabilities",
    "readOnlyRootFilesystem",
    "privileged",
    "allowPrivilegeEscalation",
    "procMount",
    "runAsUser",
    "runAsGroup",
    "supplementalGroups",
    "supplementalGroupsPolicy",
    "seLinuxChangePolicy",
];

pub fn validate(spec: &Value, path: &Path, errors: &mut Errors) {
    let os = spec.sub("os").text("name");
    match os {
        "" if spec.present("os") => {
            errors.required(&path.child("os").child("name"), "cannot be empty")
        }
        "" | "linux" => {}
        "windows" => {
            for field in LINUX_IN_SPEC
                .into_iter()
                .filter(|field| spec.present(field))
            {
                errors.forbidden(&path.child(field), NOT_FOR_WINDOWS);
            }
            if spec.present("resources") {
                errors.forbidden(&path.child("resources"), "may not be set for a windows pod");
            }
        }
        _ => errors.not_supported(&path.child("os"), os, &["linux", "windows"]),
    }
    validate_context(spec, os, path, errors);
    each_container(spec, path, |container, path| {
        validate_context(container, os, path, errors)
    });
    validate_host_process(spec, path, errors);
}

fn validate_context(holder: &Value, os: &str, path: &Path, errors: &mut Errors) {
    let (context, path) = (holder.sub("securityContext"), path.child("securityContext"));
    for field in LINUX_IN_CONTEXT
        .into_iter()
        .filter(|field| os == "windows" && context.present(field))
    {
        errors.forbidden(&path.child(field), NOT_FOR_WINDOWS);
    }
    let (options, path) = (context.sub("windowsOptions"), path.child("windowsOptions"));
    if options.is_null() {
        return;
    }
    if os == "linux" {
        errors.forbidden(&path, "windows options cannot be set for a linux pod");
    }
    if let Some(name) = options.sub("gmsaCredentialSpecName").as_str() {
        errors.messages(
            &path.child("gmsaCredentialSpecName"),
            name,
            names::dns1123_subdomain(name),
        );
    }
    match options.sub("gmsaCredentialSpec").as_str() {
        Some("") => errors.invalid(
            &path.child("gmsaCredentialSpec"),
            "",
            "gmsaCredentialSpec cannot be an empty string",
        ),
        Some(long) if long.len() > 64 << 10 => {
            errors.invalid_whole(
                &path.child("gmsaCredentialSpec"),
                "gmsaCredentialSpec size must be under 64 KiB",
            );
        }
        _ => {}
    }
    if let Some(name) = options.sub("runAsUserName").as_str() {
        for problem in user_name_problems(name) {
            errors.invalid(
                &path.child("runAsUserName"),
                name,
                format!("runAsUserName{problem}"),
            );
        }
    }
}

/// `USER` or `DOMAIN\USER`.
fn user_name_problems(name: &str) -> Vec<&'static str> {
    let (domain, user) = name
        .split_once('\\')
        .map_or((None, name), |(domain, user)| (Some(domain), user));
    if name.is_empty() {
        return vec![" cannot be an empty string"];
    } else if name.contains(|letter: char| letter.is_ascii_control()) {
        return vec![" cannot contain control characters"];
    } else if user.contains('\\') {
        return vec![" cannot contain more than one backslash"];
    }
    let is_domain = |domain: &str| {
        let is_net_bios = (1..=15).contains(&domain.chars().count())
            && !domain.starts_with('.')
            && !domain.contains(|letter| r#"/:*?"<>|"#.contains(letter));
        is_net_bios
            || domain
                .split('.')
                .all(|label| names::dns1123_label(&label.to_ascii_lowercase()).is_empty())
    };
    let problems = [
        (
            domain.is_some_and(|domain| domain.len() >= 256),
            "'s Domain length must be under 256 characters",
        ),
        (
            !domain.is_none_or(is_domain),
            "'s Domain doesn't match the NetBios nor the DNS format",
        ),
        (user.is_empty(), "'s User cannot be empty"),
        (
            user.len() > 104,
            "'s User length must not be longer than 104 characters",
        ),
        (
            !user.is_empty() && user.trim_matches(['.', ' ']).is_empty(),
            "'s User cannot contain only periods or spaces",
        ),
        (
            user.contains(|letter| r#""/:;|=,+*?<>@[]"#.contains(letter)),
            r#"'s User cannot contain the following characters: "/\:;|=,+*?<>@[]"#,
        ),
    ];
    problems
        .into_iter()
        .filter(|(applies, _)| *applies)
        .map(|(_, problem)| problem)
        .collect()
}

/// All containers of a pod are host processes, in the host's network, or none is.
fn validate_host_process(spec: &Value, path: &Path, errors: &mut Errors) {
    let says = |holder: &Value| {
        holder
            .at(&["securityContext", "windowsOptions"])
            .flag("hostProcess")
    };
    let (mut any, mut all) = (false, true);
    each_container(spec, path, |container, path| {
        if let Some((of_pod, own)) = says(spec)
            .zip(says(container))
            .filter(|(of_pod, own)| of_pod != own)
        {
            let detail = format!(
                "pod hostProcess value must be identical if both are specified, was {of_pod}"
            );
            errors.invalid(
                &path
                    .child("securityContext")
                    .child("windowsOptions")
                    .child("hostProcess"),
                own,
                detail,
            );
        }
        let is_one = says(container).or(says(spec)) == Some(true);
        (any, all) = (any || is_one, all && is_one);
    });
    if any && !all {
        errors.invalid(
            path,
            "",
            "If pod contains any hostProcess containers then all containers must be HostProcess containers",
        );
    }
    if any && spec.flag("hostNetwork") != Some(true) {
        errors.invalid(
            &path.child("hostNetwork"),
            false,
            "hostNetwork must be true if pod contains any hostProcess containers",
        );
    }
}
