//! The TXT records of DNS-01, at the providers for which the administrator has given credentials.
//!
//! A CNAME at `_acme-challenge` is not followed: whoever controls it would choose where those
//! credentials write.

mod addresses;
mod cloudflare;
mod query;
mod rfc2136;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use addresses::{Address, Addresses};
pub use cloudflare::Pace;
use keelson_host_claims::reservations::is_host;
use keelson_process::BoxError;
use keelson_routing::published::NAMESPACE;

use super::credentials::Credentials;
use super::record::Txt;

const TTL: u32 = 60;
const POLL: Duration = Duration::from_secs(1);
/// For a name server to show a new record.
const TIMEOUT: Duration = Duration::from_secs(180);
/// What a name server that cannot be asked is given instead.
const BLIND_WAIT: Duration = Duration::from_secs(60);
const MAX_NAME_SERVERS: usize = 16;

/// What one Secret says.
pub struct Provider {
    /// The name of the Secret.
    pub name: String,
    /// It proves these, and all names below them.
    pub domains: Vec<String>,
    access: Result<Access, String>,
}

struct Access {
    api: Api,
    /// The name servers that must serve a record before the ACME server validates it, each with its
    /// port. Empty means the zone's own.
    name_servers: Vec<String>,
    skips_http: bool,
}

enum Api {
    Rfc2136(Box<rfc2136::Server>),
    Cloudflare(cloudflare::Token),
}

impl Provider {
    pub fn read(secret: &Credentials) -> Provider {
        let domains: Vec<String> = list(secret, "domains")
            .map(|it| it.trim_end_matches('.').to_lowercase())
            .collect();
        let are_valid =
            !domains.is_empty() && domains.iter().all(|it| is_host(it) && !it.starts_with('*'));
        let name = secret.meta.key.name.to_string();
        if !are_valid {
            let access = Err(secret.mistake("the key domains must have names such as example.com"));
            return Provider {
                name,
                domains: Vec::new(),
                access,
            };
        }
        Provider {
            name,
            domains,
            access: Access::read(secret),
        }
    }

    pub fn mistake(&self) -> Option<&str> {
        self.access.as_ref().err().map(String::as_str)
    }

    /// Returns true if the administrator has asked for DNS-01 for all hosts.
    pub fn skips_http(&self) -> bool {
        self.access.as_ref().is_ok_and(|access| access.skips_http)
    }

    /// The longest that is the name, or has it below.
    pub fn domain_of(&self, name: &str) -> Option<&str> {
        let has = |domain: &&str| {
            name.strip_suffix(domain)
                .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        self.domains
            .iter()
            .map(String::as_str)
            .filter(has)
            .max_by_key(|domain| domain.len())
    }
}

/// That of the longest domain which contains the name, and that domain.
pub fn provider_of<'a>(
    providers: &'a [Arc<Provider>],
    name: &str,
) -> Option<(&'a Arc<Provider>, &'a str)> {
    let all = providers
        .iter()
        .rev()
        .filter_map(|provider| Some((provider, provider.domain_of(name)?)));
    all.max_by_key(|(_, domain)| domain.len())
}

impl Access {
    fn read(secret: &Credentials) -> Result<Access, String> {
        let api = match (secret.get("server"), secret.get("cloudflare-token")) {
            (Some(_), None) => Api::Rfc2136(rfc2136::Server::read(secret)?.into()),
            (None, Some(_)) => Api::Cloudflare(cloudflare::Token::read(secret)?),
            _ => {
                return Err(
                    secret.mistake("it needs either the key server or the key cloudflare-token")
                );
            }
        };
        let name_servers: Option<Vec<String>> =
            list(secret, "name-servers").map(query::with_port).collect();
        let name_servers = name_servers
            .filter(|all| all.len() <= MAX_NAME_SERVERS)
            .ok_or_else(|| {
                secret.mistake(&format!(
                    "name-servers must have up to {MAX_NAME_SERVERS} hosts, with or without ports"
                ))
            })?;
        let skips_http = match secret
            .get("challenge")
            .map(str::to_ascii_lowercase)
            .as_deref()
        {
            None | Some("auto") => false,
            Some("dns-01") => true,
            Some(_) => return Err(secret.mistake("challenge must be auto or dns-01")),
        };
        Ok(Access {
            api,
            name_servers,
            skips_http,
        })
    }
}

fn list<'a>(secret: &'a Credentials, key: &str) -> impl Iterator<Item = &'a str> {
    let entries = secret
        .get(key)
        .unwrap_or_default()
        .split(|it: char| it == ',' || it.is_whitespace());
    entries.filter(|entry| !entry.is_empty())
}

/// The domain and those above it, one of which is the zone. The search does not begin at the host,
/// whose labels a tenant chooses.
fn candidates(domain: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(domain), |name| Some(name.split_once('.')?.1))
}

/// A zone at its provider.
enum Zone<'a> {
    Rfc2136(rfc2136::Zone<'a>),
    Cloudflare(cloudflare::Zone<'a>),
}

impl<'a> Zone<'a> {
    /// The zone of a record, and the name servers that the administrator has named for it.
    async fn of(
        txt: &Txt,
        providers: &'a [Arc<Provider>],
        pace: &'a Pace,
    ) -> Result<(Zone<'a>, &'a [String]), BoxError> {
        // The credentials may have moved to another Secret since the record was made.
        let by_name = providers
            .iter()
            .find(|provider| provider.name == txt.provider);
        let provider = by_name.or_else(|| Some(provider_of(providers, &txt.domain)?.0));
        let provider =
            provider.ok_or_else(|| format!("the Secret {NAMESPACE}/{} is gone", txt.provider))?;
        Zone::at(provider, &txt.domain, pace).await
    }

    async fn at(
        provider: &'a Provider,
        domain: &str,
        pace: &'a Pace,
    ) -> Result<(Zone<'a>, &'a [String]), BoxError> {
        let access = provider.access.as_ref().map_err(String::as_str)?;
        let zone = match &access.api {
            Api::Rfc2136(server) => Zone::Rfc2136(server.zone(domain).await?),
            Api::Cloudflare(token) => Zone::Cloudflare(token.zone(domain, pace).await?),
        };
        Ok((zone, &access.name_servers))
    }

    /// Both can be repeated, and leave other values of the name alone.
    async fn set(&self, txt: &Txt, is_present: bool) -> Result<(), BoxError> {
        match self {
            Zone::Rfc2136(zone) => zone.set(txt, is_present).await,
            Zone::Cloudflare(zone) if is_present => zone.add(txt).await,
            Zone::Cloudflare(zone) => zone.remove(txt).await,
        }
    }

    async fn name_servers(&self) -> Result<Vec<String>, BoxError> {
        let names = match self {
            Zone::Rfc2136(zone) => zone.name_servers().await?,
            Zone::Cloudflare(zone) => zone.name_servers.clone(),
        };
        Ok(names
            .iter()
            .filter_map(|name| query::with_port(name))
            .take(MAX_NAME_SERVERS)
            .collect())
    }
}

fn by_zone(records: &BTreeSet<Txt>) -> Vec<Vec<&Txt>> {
    let all = Vec::from_iter(records);
    all.chunk_by(|one, next| (&one.provider, &one.domain) == (&next.provider, &next.domain))
        .map(Vec::from)
        .collect()
}

/// Returns when the name servers have the records. A failed validation costs more than a wait.
pub async fn publish(
    records: &BTreeSet<Txt>,
    providers: &[Arc<Provider>],
    pace: &Pace,
) -> Result<(), BoxError> {
    let (mut checks, mut is_blind) = (Vec::new(), false);
    for records in by_zone(records) {
        let (zone, named) = Zone::of(records[0], providers, pace).await?;
        for txt in &records {
            zone.set(txt, true).await?;
        }
        let servers = if named.is_empty() {
            zone.name_servers().await?
        } else {
            named.to_vec()
        };
        is_blind |= servers.is_empty();
        checks.extend(servers.into_iter().map(|server| (server, records.clone())));
    }
    let begun = Instant::now();
    for (server, records) in checks {
        is_blind |= !wait_for(&server, &records, begun + TIMEOUT).await?;
    }
    if is_blind {
        tokio::time::sleep(BLIND_WAIT.saturating_sub(begun.elapsed())).await;
    }
    Ok(())
}

/// False if the server cannot be asked, as behind a firewall.
async fn wait_for(server: &str, records: &[&Txt], deadline: Instant) -> Result<bool, BoxError> {
    for txt in records {
        loop {
            match query::has_txt(server, txt).await {
                None => return Ok(false),
                Some(true) => break,
                Some(false) if Instant::now() < deadline => tokio::time::sleep(POLL).await,
                Some(false) => {
                    let name = &txt.name;
                    return Err(format!(
                        "the name server {server} does not show the TXT record {name} after 3 min"
                    )
                    .into());
                }
            }
        }
    }
    Ok(true)
}

/// Removes the records, and tells `removed` of each. One provider's error does not keep those of
/// another.
pub async fn withdraw(
    all: &BTreeSet<Txt>,
    providers: &[Arc<Provider>],
    pace: &Pace,
    removed: impl Fn(&Txt),
) -> Result<(), BoxError> {
    let mut outcome = Ok(());
    for records in by_zone(all) {
        let removal = async {
            let (zone, _) = Zone::of(records[0], providers, pace).await?;
            for txt in &records {
                zone.set(txt, false).await?;
                removed(txt);
            }
            Ok(())
        };
        outcome = outcome.and(removal.await);
    }
    outcome
}
