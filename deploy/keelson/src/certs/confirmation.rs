//! Changes the list of revoked certificates, and has each API server confirm that it uses the new
//! list.
//!
//! Each change also revokes a canary: a new certificate without any rights, whose key never leaves
//! this process. A server that rejects the canary as revoked has the whole change. That needs
//! nothing of the server but revocation itself, so earlier releases confirm too.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Namespace;
use keelson_client::{Client, ClientOptions};
use keelson_machine::cluster::{Layout, Server};
use keelson_machine::files;
use keelson_machine::pki::{Authority, Certificate, SigningRequest, Subject};
use keelson_membership::certs::revoked;
use keelson_membership::certs::revoked::CANARY;
use keelson_process::identity::revocation::Entry;
use keelson_remote::USER_AGENT;
use keelson_terminal::{Error, Result, retry};
use tokio::time::timeout;

use crate::store::api_servers;

/// The canaries of so many changes stay in the list, since other commands may still be waiting for
/// theirs.
const MAX_CANARIES: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(200);
/// A revocation by name first reaches this far into the future. The name gets no valid certificate
/// so long if the command is cut short.
const LEAD: SignedDuration = SignedDuration::from_secs(60);

/// The servers that have not confirmed a change, each with the reason.
#[must_use]
pub struct Unconfirmed(Vec<(Server, String)>);

impl Unconfirmed {
    /// `consequence` says what these servers may still do.
    pub fn into_result(self, consequence: &str, command: &str) -> Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        Err(Error::new(format!("the change is stored, but these servers have not confirmed it, and {consequence}"))
            .listing(self.0.into_iter().map(|(_, reason)| reason).collect())
            .hint(format!("a stopped server reads it at its start; stop or mend the others, and check with {command}")))
    }
}

/// Revokes the name's certificates for one key, or all that it has.
pub async fn revoke(layout: &Layout, name: &str, key_sha256: Option<&str>) -> Result<Unconfirmed> {
    let revoke_until = |time: Timestamp| {
        move |entries: &mut Vec<Entry>| {
            entries.retain(|entry| entry.name != name || entry.key_sha256.as_deref() != key_sha256);
            let key_sha256 = key_sha256.map(str::to_owned);
            entries.push(Entry {
                name: name.to_owned(),
                revoked_at: time.as_millisecond(),
                key_sha256,
            });
            Ok(())
        }
    };
    if key_sha256.is_some() {
        return change(layout, revoke_until(Timestamp::now())).await;
    }
    // Until every server has the revocation, the holder can get a new certificate, which has to be
    // covered too.
    let covered_until = Timestamp::now() + LEAD;
    let Unconfirmed(mut unconfirmed) = change(layout, revoke_until(covered_until)).await?;
    let confirmed_at = Timestamp::now();
    let Unconfirmed(later) =
        change_and_ask(layout, revoke_until(confirmed_at), &unconfirmed).await?;
    if confirmed_at > covered_until {
        return Err(Error::new(
            "the store was so slow that the holder may have got a new certificate",
        )
        .hint("type the command again"));
    }
    unconfirmed.extend(later);
    Ok(Unconfirmed(unconfirmed))
}

pub async fn change(
    layout: &Layout,
    edit: impl Fn(&mut Vec<Entry>) -> Result<()>,
) -> Result<Unconfirmed> {
    change_and_ask(layout, edit, &[]).await
}

async fn change_and_ask(
    layout: &Layout,
    edit: impl Fn(&mut Vec<Entry>) -> Result<()>,
    given_up: &[(Server, String)],
) -> Result<Unconfirmed> {
    let (canary, entry) = issue_canary(layout)?;
    revoked::change(layout, |entries| {
        edit(entries).map(|()| add_canary(entries, entry.clone()))
    })
    .await?;
    // A server that joins after this list reads the revocations before it accepts a certificate.
    let servers = retry(TIMEOUT, POLL, async || api_servers::list(layout).await).await;
    let mut servers = servers.map_err(|error| {
        Error::new(format!(
            "the change is stored, but no server could be asked: {error}"
        ))
        .hint("type the command again")
    })?;
    servers.retain(|(_, server)| given_up.iter().all(|(other, _)| other != server));
    let ask = async |(name, server): &(String, Server)| {
        let address = SocketAddr::new(server.address, server.ports().api_grpc);
        let reason = retry(TIMEOUT, POLL, async || {
            expect_rejection(&canary, address).await
        })
        .await
        .err()?;
        Some((*server, format!("{name} at {}: {reason}", server.address)))
    };
    Ok(Unconfirmed(
        join_all(servers.iter().map(&ask))
            .await
            .into_iter()
            .flatten()
            .collect(),
    ))
}

/// Returns the options of a client with a new canary, and the entry that revokes it.
fn issue_canary(layout: &Layout) -> Result<(ClientOptions, Entry)> {
    let SigningRequest { key, pem } = SigningRequest::new(CANARY)?;
    let subject = Subject {
        common_name: CANARY.to_owned(),
        ..Subject::default()
    };
    let certificate = Authority::ensure(layout)?.sign(&pem, &subject)?;
    let issued = Certificate::all(&certificate)
        .pop()
        .ok_or_else(|| Error::new("a new certificate cannot be read"))?;
    let options = ClientOptions {
        endpoints: Vec::new(),
        ca: Some(files::read(&layout.pki_file("ca", "crt"))?),
        certificate: Some(certificate.into_bytes()),
        key: Some(key.into_bytes()),
        user_agent: USER_AGENT.to_owned(),
    };
    let revoked_at = Timestamp::now().as_millisecond();
    Ok((
        options,
        Entry {
            name: issued.name,
            revoked_at,
            key_sha256: Some(issued.key_sha256),
        },
    ))
}

fn add_canary(entries: &mut Vec<Entry>, canary: Entry) {
    let mut canaries = Vec::from_iter(entries.extract_if(.., |entry| entry.name == CANARY));
    canaries.push(canary);
    entries.extend(canaries.drain(canaries.len().saturating_sub(MAX_CANARIES)..));
}

async fn expect_rejection(canary: &ClientOptions, server: SocketAddr) -> Result<(), String> {
    let options = ClientOptions {
        endpoints: vec![format!("https://{server}")],
        ..canary.clone()
    };
    let client = Client::new(options).map_err(|error| error.to_string())?;
    match timeout(REQUEST_TIMEOUT, client.all::<Namespace>().get("default")).await {
        Err(_) => Err("its API server does not respond".to_owned()),
        Ok(Err(error)) if error.is_revoked() => Ok(()),
        Ok(Err(error)) if !error.is_forbidden() => Err(error.to_string()),
        Ok(_) => {
            Err("its API server goes by an earlier list: it is cut off from the store, or too old to revoke".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn canaries_do_not_pile_up_and_displace_no_revocation() {
        let entry = |name: &str, revoked_at| Entry {
            name: name.to_owned(),
            revoked_at,
            key_sha256: None,
        };
        let mut entries = vec![entry("ada", -1)];
        (0..20).for_each(|time| add_canary(&mut entries, entry(CANARY, time)));
        assert_eq!(
            Vec::from_iter(entries.iter().map(|entry| entry.revoked_at)),
            [-1, 12, 13, 14, 15, 16, 17, 18, 19]
        );
    }
}
