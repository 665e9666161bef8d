//! Images that cannot be pulled, and why the pod's pull secrets do not help.

use serde_json::Value;

use crate::why::nodes;
use crate::why::prelude::*;

pub fn failed(inquiry: &Inquiry, pod: &Pod, image: &str, message: &str) -> Problem {
    let host = image.split_once('/').map(|(host, _)| host);
    let registry = host
        .filter(|host| host.contains(['.', ':']) || *host == "localhost")
        .unwrap_or("docker.io");
    let (error, meaning) = recorded::pull_error(message);
    if let Some(pushed) = inquiry.sources.pushed(pod, image) {
        return not_fetched(
            inquiry,
            pod,
            ImageNotHeld(image.into(), error.into())
                .of(pod)
                .shared(image),
            &pushed.holders,
        );
    }
    match meaning {
        Some(PullError::NotFound) => ImageNotFound(image.into(), error.into())
            .of(pod)
            .shared(image),
        Some(PullError::Denied) => {
            let mut problem = PullDenied(image.into())
                .of(pod)
                .shared(format!("{} {image}", pod.namespace));
            problem.involved.extend(pull_secrets(pod));
            of_secrets(inquiry, pod, registry)
                .into_iter()
                .for_each(|cause| problem.deepen(cause));
            problem.detail(Detail::Quote(error.into()))
        }
        None => ImagePullFailed(image.into(), error.into())
            .of(pod)
            .shared(registry)
            .involving(pod.node()),
    }
}

/// A pushed image comes from its holders, and from no registry.
fn not_fetched(inquiry: &Inquiry, pod: &Pod, problem: Problem, holders: &[String]) -> Problem {
    let holders = Vec::from_iter(
        holders
            .iter()
            .filter_map(|name| inquiry.find::<Node>("", name)),
    );
    let ready = Vec::from_iter(
        holders
            .iter()
            .filter(|node| node.is_ready())
            .map(|node| node.to_ref()),
    );
    match holders
        .first()
        .filter(|_| ready.is_empty())
        .and_then(|node| nodes::outage(inquiry, node))
    {
        Some(outage) => outage.detail(Detail::Effect(problem.message())),
        None => ready
            .into_iter()
            .fold(problem.involving(pod.node()), Problem::involving),
    }
}

fn pull_secrets(pod: &Pod) -> impl Iterator<Item = Ref> {
    pod.spec
        .image_pull_secrets
        .iter()
        .map(|named| Ref::new("Secret", &pod.namespace, &named.name))
}

fn of_secrets(inquiry: &Inquiry, pod: &Pod, registry: &str) -> Option<PodCause> {
    if pod.spec.image_pull_secrets.is_empty() {
        let account =
            inquiry.find::<ServiceAccount>(&pod.namespace, &pod.spec.service_account_name);
        if let Some(account) = account.filter(|account| !account.image_pull_secrets.is_empty()) {
            return Some(PullSecretTooLate(account.to_ref()));
        }
        let unused = inquiry.search(SECRETS, &pod.namespace, |it| {
            mentions(it, "kubernetes.io/dockerconfigjson")
        });
        return Some(NoPullSecret(unused.first()?.name().into()));
    }
    let was_missed = || {
        inquiry
            .events(pod)
            .iter()
            .any(|event| event.reason == "FailedToRetrieveImagePullSecret")
    };
    let mut causes = pull_secrets(pod).map(|named| {
        match inquiry.lookup(SECRETS, &named.namespace, &named.name) {
            Lookup::Found(secret) => unfit(&secret, registry),
            Lookup::Hidden if pod.spec.image_pull_secrets.len() > 1 || !was_missed() => None,
            _ => Some(PullSecretMissing(named)),
        }
    });
    // A Secret that fits has been tried.
    causes
        .next()?
        .filter(|_| causes.all(|cause| cause.is_some()))
}

fn unfit(secret: &Config, registry: &str) -> Option<PodCause> {
    if !secret.r#type.starts_with("kubernetes.io/docker") {
        return Some(PullSecretType(
            secret.to_ref(),
            secret.r#type.clone(),
            registry.into(),
        ));
    }
    let config: Value = serde_json::from_str(&secret.text(".dockerconfigjson")?).ok()?;
    let keys = config["auths"]
        .as_object()
        .into_iter()
        .flat_map(|auths| auths.keys());
    let hosts: Vec<&str> = keys
        .filter_map(|key| key.rsplit("://").next()?.split('/').next())
        .collect();
    let may_fit = hosts
        .iter()
        .any(|host| host.trim_start_matches("index.") == registry || host.contains('*'));
    (!may_fit).then(|| PullSecretRegistry(secret.to_ref(), hosts.iter().collect(), registry.into()))
}
