//! The challenges of an order: HTTP-01 by the nodes, and DNS-01 by the administrator's providers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use instant_acme::{AuthorizationStatus, ChallengeStatus, ChallengeType, Order};
use keelson_process::BoxError;

use super::job::Job;
use super::record::Txt;
use super::requests::{Hosts, MAX_HOSTS, Proof};
use super::{choice, dns};

/// For all nodes, and all sites of a name server, to have what one has been seen to have.
const PROPAGATION: Duration = Duration::from_secs(2);
/// A host that can fall back to DNS-01 waits this long for a node to open port 80, which may never
/// happen.
const PORT_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_PROOF_LENGTH: usize = 256;
/// The most TXT records that one record tracks, including those of earlier orders that could not be
/// removed.
const MAX_TXT: usize = 4 * MAX_HOSTS;

fn challenge_type(proof: &Proof) -> (ChallengeType, &'static str) {
    match proof {
        Proof::Http => (ChallengeType::Http01, "the ACME server offers no HTTP-01"),
        Proof::Dns(..) => (ChallengeType::Dns01, "the ACME server offers no DNS-01"),
    }
}

/// Puts the proofs in place, then asks the server to validate them. Any part of that may have been
/// done before.
pub async fn present(order: &mut Order, hosts: &Hosts, job: &Job) -> Result<(), BoxError> {
    if order.state().authorizations.len() > MAX_HOSTS {
        return Err("the ACME server has sent more challenges than there are hosts".into());
    }
    let (mut tokens, mut txt, mut waiting) = (BTreeMap::new(), BTreeSet::new(), BTreeMap::new());
    let mut addresses = dns::Addresses::default();
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let (url, host) = (
            authorization.url().to_owned(),
            authorization.identifier().to_string(),
        );
        // No server can have a record made for a name that was not ordered.
        let proof = hosts
            .get(&*host)
            .or_else(|| hosts.get(&*format!("*.{host}")));
        let proof = proof.ok_or("the ACME server asks to prove a host that was not ordered")?;
        let needs_dns = choice::needs_dns(&authorization, hosts, &mut addresses, job).await;
        let proof = if needs_dns { proof } else { &Proof::Http };
        let (kind, missing) = challenge_type(proof);
        let challenge = authorization.challenge(kind.clone()).ok_or(missing)?;
        let response = challenge.key_authorization();
        match proof {
            _ if response.as_str().len() > MAX_PROOF_LENGTH => {
                return Err("the ACME server's token is too long".into());
            }
            Proof::Http => {
                drop(tokens.insert(challenge.token.clone(), response.as_str().to_owned()))
            }
            Proof::Dns(provider, domain) => {
                let name = format!("_acme-challenge.{}", host.trim_start_matches("*."));
                txt.insert(Txt {
                    provider: provider.name.clone(),
                    domain: domain.clone(),
                    name,
                    value: response.dns_value(),
                });
            }
        }
        if challenge.status == ChallengeStatus::Pending {
            waiting.insert(url, kind);
        }
    }
    if job.record().txt.union(&txt).count() > MAX_TXT {
        return Err("too many TXT records of earlier orders could not be removed".into());
    }
    job.commit(|record| {
        record.tokens.clone_from(&tokens);
        record.txt.extend(txt.iter().cloned());
    })
    .await?;
    (job.shared.watcher.wake)();
    dns::publish(&txt, &job.settings.providers, &job.shared.pace).await?;
    let mut published = job.shared.published.subscribe();
    published
        .wait_for(|all| tokens.keys().all(|token| all.contains_key(token)))
        .await
        .map(drop)?;
    if !tokens.is_empty() {
        let mut is_open = job.shared.is_port_80_open.subscribe();
        let _ = tokio::time::timeout(PORT_TIMEOUT, is_open.wait_for(|is_open| *is_open)).await;
    }
    if !waiting.is_empty() {
        tokio::time::sleep(PROPAGATION).await;
    }

    job.commit(|record| {
        record
            .order
            .iter_mut()
            .for_each(|open| open.is_submitted = true)
    })
    .await?;
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        let Some(kind) = waiting.remove(authorization.url()) else {
            continue;
        };
        // Orders for the same host can share an authorization, and another may have got there
        // first.
        if authorization.refresh().await?.status != AuthorizationStatus::Pending {
            continue;
        }
        if let Some(mut challenge) = authorization
            .challenge(kind)
            .filter(|it| it.status == ChallengeStatus::Pending)
        {
            challenge.set_ready().await?;
        }
    }
    Ok(())
}

/// The reason is mostly in the challenge that failed, not in the order.
pub async fn why_invalid(order: &mut Order, hosts: &Hosts) -> Result<String, BoxError> {
    let of_order = order.state().error.as_ref().map(ToString::to_string);
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        let may_use_dns = matches!(
            hosts.get(&*authorization.identifier().to_string()),
            Some(Proof::Dns(..))
        );
        for challenge in &authorization.refresh().await?.challenges {
            let advice = match challenge.r#type {
                ChallengeType::Dns01 => {
                    "The ACME server must see the zone in which the TXT record was made"
                }
                _ if may_use_dns => {
                    "DNS-01 follows if HTTP-01 keeps failing, or if its credentials have challenge=dns-01"
                }
                _ => {
                    "The host's name must lead to port 80 of the nodes, or its owner can use DNS-01"
                }
            };
            if let Some(problem) = &challenge.error {
                return Ok(format!("{problem}. {advice}"));
            }
        }
    }
    Ok(of_order.unwrap_or_else(|| "the order has expired".to_owned()))
}
