//! Chooses the challenge for a host that may use either.
//!
//! A TXT record below a name makes that name exist, so a wildcard record no longer gives it an
//! address (RFC 4592), and resolvers cache that. HTTP-01 therefore comes first. Only the ACME
//! server can tell whether it reaches a host: a private CA reaches private addresses, and a
//! firewall hides public ones.

use instant_acme::{
    AuthorizationState, AuthorizationStatus, ChallengeStatus, ChallengeType, Order,
};
use keelson_process::BoxError;

use super::dns::{Address, Addresses};
use super::job::Job;
use super::requests::{Hosts, Proof};
use super::time::{self, DAY, MINUTE, Time};

/// The third attempt comes after this time, which stays within the five failures an hour that Let's
/// Encrypt allows a host.
const MIN_TRIAL_TIME: Time = 3 * MINUTE;

/// Returns true if DNS-01 is needed or asked for. The caller knows whether the host may use it.
pub async fn needs_dns(
    authorization: &AuthorizationState,
    hosts: &Hosts,
    addresses: &mut Addresses,
    job: &Job,
) -> bool {
    let (host, record) = (authorization.identifier().to_string(), job.record());
    // A wildcard's TXT record has the same name as that of its domain, so HTTP-01 would gain
    // nothing for the domain.
    if host.starts_with('*') || hosts.contains_key(&*format!("*.{host}")) {
        return true;
    }
    let Some(Proof::Dns(provider, domain)) = hosts.get(&*host) else {
        return false;
    };
    let offered = |kind| {
        authorization
            .challenges
            .iter()
            .find(|challenge| challenge.r#type == kind)
    };
    let Some(dns) = offered(ChallengeType::Dns01) else {
        return false;
    };
    let Some(http) = offered(ChallengeType::Http01) else {
        return true;
    };
    if provider.skips_http()
        || record.by_dns.contains(&host)
        || dns.status != ChallengeStatus::Pending
    {
        return true;
    }
    http.status == ChallengeStatus::Pending
        && addresses
            .find(&host, provider, domain, &job.shared.pace)
            .await
            == Address::Missing
}

/// Notes for which hosts HTTP-01 has failed, and returns true if one of them now turns to DNS-01,
/// in a new order.
///
/// `is_overdue` says that the order is still pending: some servers keep trying a host instead of
/// failing it. `expires` is the end of the certificate that is served.
pub async fn fall_back(
    order: &mut Order,
    hosts: &Hosts,
    is_overdue: bool,
    expires: Time,
    job: &Job,
) -> Result<bool, BoxError> {
    let (before, now, mut addresses) = (job.record(), time::now(), Addresses::default());
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        let host = authorization.identifier().to_string();
        let Some(Proof::Dns(provider, domain)) = hosts.get(&*host) else {
            continue;
        };
        let state = authorization.refresh().await?;
        if state.status == AuthorizationStatus::Valid {
            job.change(|record| record.http_failing_since.retain(|other, _| *other != host));
            continue;
        }
        let http = state
            .challenges
            .iter()
            .find(|it| it.r#type == ChallengeType::Http01);
        let Some(http) = http.filter(|it| before.tokens.contains_key(&it.token)) else {
            continue;
        };
        let address = addresses
            .find(&host, provider, domain, &job.shared.pace)
            .await;
        // An order fails with its first host, and says nothing about those that were still being
        // validated.
        let has_failed = is_overdue || state.status == AuthorizationStatus::Invalid;
        let problem = http
            .error
            .as_ref()
            .and_then(|problem| problem.r#type.as_deref())
            .unwrap_or_default();
        job.change(|record| {
            let since = if has_failed {
                *record.http_failing_since.entry(host.clone()).or_insert(now)
            } else {
                now
            };
            if now - since >= trial(address, problem, expires - since) {
                record.by_dns.insert(host);
                record.order = None;
            }
        });
    }
    Ok(job.record().by_dns != before.by_dns)
}

/// How long HTTP-01 has to fail before DNS-01 is used. `problem` is the type of the ACME server's
/// error, and `remaining` is how long the certificate was still valid at the first failure.
fn trial(address: Address, problem: &str, remaining: Time) -> Time {
    match address {
        Address::Missing | Address::OwnRecord => 0,
        // A public CA does not count a private address as an address, and will not the next time.
        Address::Wildcard { is_private: true } if problem.ends_with(":dns") => 0,
        // The back-off can double this, which leaves half of the time for DNS-01.
        Address::Wildcard { .. } | Address::Unknown => (remaining / 4).clamp(MIN_TRIAL_TIME, DAY),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_is_tried_for_longer_where_dns_would_hide_the_host() {
        let [public, private] = [false, true].map(|is_private| Address::Wildcard { is_private });
        for (address, problem, remaining, expected) in [
            (Address::OwnRecord, "error:connection", 30 * DAY, 0),
            (private, "error:dns", 30 * DAY, 0),
            (private, "error:connection", 30 * DAY, DAY),
            (public, "error:dns", 30 * DAY, DAY),
            (public, "error:connection", 2 * DAY, DAY / 2),
            (Address::Unknown, "", -DAY, MIN_TRIAL_TIME),
        ] {
            assert_eq!(
                trial(address, problem, remaining),
                expected,
                "{address:?} {problem} {remaining}"
            );
        }
    }
}
