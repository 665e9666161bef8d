//! The client of registries, after containerd's `core/remotes/docker`: the first host that may
//! resolve a tag says which digest it stands for, and each manifest and blob comes from the first
//! host that has it.
//!
//! It is our own, because it must follow containerd's `hosts.toml`, challenges and retries.

mod authorization;
mod error;
mod host;
mod hosts;
mod hosts_toml;
mod retry;
mod session;
mod steady;
#[cfg(test)]
mod tests;
mod tls;

use std::sync::Arc;

pub use error::RegistryError;
use http::Method;
use parking_lot::Mutex;
use session::Session;
use sha2::{Digest as _, Sha256, Sha384, Sha512};

use super::documents::Descriptor;
use crate::Registries;
use crate::registries::RegistryAuth;

/// The size limit for an index or a manifest, the same as containerd's.
const MANIFEST_LIMIT: usize = 4 << 20;
/// Credentials that are tried at one host.
const MAX_CREDENTIALS: usize = 32;

/// One repository, for one pull.
pub struct Remote {
    /// The sessions in the order in which they are tried, each with the error that has excluded it
    /// from this pull.
    sessions: Vec<(Arc<Session>, Mutex<Option<RegistryError>>)>,
    /// What is wrong with the configuration.
    problems: Vec<String>,
    /// A manifest that came while its tag was resolved, with its digest.
    resolved: Mutex<Option<(String, Vec<u8>)>>,
}

/// What the registry itself said, and what else may explain the failure.
#[derive(Debug)]
pub struct Failure {
    pub error: RegistryError,
    pub notes: Vec<String>,
}

impl From<RegistryError> for Failure {
    fn from(error: RegistryError) -> Failure {
        Failure {
            error,
            notes: Vec::new(),
        }
    }
}

impl Remote {
    /// `credentials` are for the registry itself. A mirror gets the node's own for it, if there are
    /// any.
    pub async fn new(
        registry: &str,
        repository: &str,
        credentials: &[RegistryAuth],
        registries: &Registries,
    ) -> Remote {
        let (name, settings) = (registry.to_owned(), registries.clone());
        let configure = move || {
            let (hosts, problems) = hosts::find(&name, &settings);
            (
                hosts
                    .into_iter()
                    .map(|host| (session::client(&host), host))
                    .collect::<Vec<_>>(),
                problems,
            )
        };
        let configured = keelson_process::spawn_blocking(configure).await;
        let (hosts, problems) =
            configured.unwrap_or_else(|error| (Vec::new(), vec![error.to_string()]));
        for problem in problems
            .iter()
            .chain(hosts.iter().filter_map(|(client, _)| client.as_ref().err()))
        {
            tracing::warn!(
                registry,
                problem,
                "the configuration of a registry has a mistake"
            );
        }
        let mut sessions = Vec::new();
        for (client, mut host) in hosts {
            if host.may_be_tls {
                host.is_http = !tls::is_spoken_at(&host.address).await;
            }
            let mut all = match host.is_mirror {
                true => {
                    registries
                        .credentials(&format!("{}/{repository}", host.address))
                        .await
                }
                false => credentials.to_vec(),
            };
            all.resize(all.len().clamp(1, MAX_CREDENTIALS), RegistryAuth::Anonymous);
            for credentials in all {
                let session = Session::new(
                    host.clone(),
                    client.clone(),
                    (registry, repository),
                    credentials,
                );
                sessions.push((Arc::new(session), Mutex::new(None)));
            }
        }
        Remote {
            sessions,
            problems,
            resolved: Mutex::new(None),
        }
    }

    /// The digest that a tag or a digest stands for, and the credentials to which a host has said
    /// so.
    pub async fn resolve(&self, object: &str) -> Result<(String, RegistryAuth), Failure> {
        let (path, is_digest) = (&format!("manifests/{object}"), object.contains(':'));
        let ask = |session: Arc<Session>| async move {
            // HEAD costs nothing where downloads are counted. Not every registry knows it, and its
            // errors have no text.
            let stated = match session.request(Method::HEAD, path, 0).await {
                Ok(_) if is_digest => Some(object.to_owned()),
                Ok(response) => stated_digest(&response),
                Err(error @ (RegistryError::NotFound | RegistryError::Unavailable(_))) => {
                    return Err(error);
                }
                Err(_) => None,
            };
            let digest = match stated {
                Some(digest) => digest,
                None => {
                    let content = error::read_body(
                        session.request(Method::GET, path, 0).await?,
                        MANIFEST_LIMIT,
                    )
                    .await?;
                    let computed = format!("sha256:{}", hex::encode(Sha256::digest(&content)));
                    *self.resolved.lock() = Some((computed.clone(), content));
                    if is_digest {
                        object.to_owned()
                    } else {
                        computed
                    }
                }
            };
            Ok((digest, session.credentials.clone()))
        };
        self.first(|host| host.can_pull && (host.can_resolve || is_digest), ask)
            .await
    }

    /// An index or a manifest, verified.
    pub async fn manifest(&self, digest: &str) -> Result<Vec<u8>, Failure> {
        if let Some((_, content)) = self.resolved.lock().take_if(|(known, _)| known == digest) {
            return Ok(content);
        }
        let path = &format!("manifests/{}", valid(digest)?);
        let ask = |session: Arc<Session>| async move {
            let content =
                error::read_body(session.request(Method::GET, path, 0).await?, MANIFEST_LIMIT)
                    .await?;
            match has_digest(&content, digest) {
                true => Ok(content),
                false => Err(RegistryError::Other(format!(
                    "the content of manifest {digest} has another digest"
                ))),
            }
        };
        self.first(|host| host.can_pull, ask).await
    }

    /// No more bytes than the descriptor says. Whoever stores them verifies them.
    pub async fn blob(&self, blob: &Descriptor) -> Result<crate::pieces::Pieces, Failure> {
        let path = &format!("blobs/{}", valid(&blob.digest)?);
        let size = u64::try_from(blob.size).unwrap_or_default();
        self.first(
            |host| host.can_pull,
            |session| steady::download(session, path.clone(), size),
        )
        .await
    }

    /// Returns true if a host would send this blob. An error rules no host out, because not every
    /// registry knows HEAD.
    pub async fn has_blob(&self, blob: &Descriptor) -> bool {
        let Ok(digest) = valid(&blob.digest) else {
            return false;
        };
        for (session, out) in &self.sessions {
            let is_usable = session.host.can_pull && out.lock().is_none();
            if is_usable
                && session
                    .request(Method::HEAD, &format!("blobs/{digest}"), 0)
                    .await
                    .is_ok()
            {
                return true;
            }
        }
        false
    }

    async fn first<T, Asking: Future<Output = Result<T, RegistryError>>>(
        &self,
        is_fit: impl Fn(&host::Host) -> bool,
        ask: impl Fn(Arc<Session>) -> Asking,
    ) -> Result<T, Failure> {
        let mut failure = Failure {
            error: RegistryError::NotFound,
            notes: self.problems.clone(),
        };
        for (session, out) in self
            .sessions
            .iter()
            .filter(|(session, _)| is_fit(&session.host))
        {
            let known = out.lock().clone();
            let error = match known {
                Some(error) => error,
                None => match ask(session.clone()).await {
                    Ok(found) => return Ok(found),
                    Err(error) => {
                        self.note_failure(session, &error);
                        error
                    }
                },
            };
            match session.host.is_mirror {
                true => failure
                    .notes
                    .push(format!("mirror {}: {error}", session.host.url())),
                false => failure.error = error,
            }
        }
        failure.notes.dedup();
        Err(failure)
    }

    /// Refused credentials and a host that is down are not tried again for each layer.
    fn note_failure(&self, failed: &Arc<Session>, error: &RegistryError) {
        if failed.host.is_mirror && !matches!(error, RegistryError::NotFound) {
            tracing::warn!(mirror = failed.host.url(), %error, "a mirror failed, trying the next host");
        }
        for (session, out) in &self.sessions {
            let is_out = match error {
                RegistryError::Unauthorized(_) => Arc::ptr_eq(session, failed),
                RegistryError::Unavailable(_) => session.host.url() == failed.host.url(),
                RegistryError::NotFound | RegistryError::Other(_) => false,
            };
            if is_out {
                *out.lock() = Some(error.clone());
            }
        }
    }
}

fn stated_digest(response: &reqwest::Response) -> Option<String> {
    let digest = response
        .headers()
        .get("docker-content-digest")?
        .to_str()
        .ok()?;
    valid(digest).ok().map(str::to_owned)
}

/// It becomes a part of URLs and of image names.
fn valid(digest: &str) -> Result<&str, RegistryError> {
    let is_valid = digest.split_once(':').is_some_and(|(algorithm, value)| {
        matches!(
            (algorithm, value.len()),
            ("sha256", 64) | ("sha384", 96) | ("sha512", 128)
        ) && value.bytes().all(|byte| byte.is_ascii_hexdigit())
    });
    if is_valid {
        Ok(digest)
    } else {
        Err(RegistryError::Other(format!(
            "{digest:.140} is not a valid digest"
        )))
    }
}

fn has_digest(content: &[u8], digest: &str) -> bool {
    match digest.split_once(':') {
        Some(("sha256", value)) => hex::encode(Sha256::digest(content)) == value,
        Some(("sha384", value)) => hex::encode(Sha384::digest(content)) == value,
        Some(("sha512", value)) => hex::encode(Sha512::digest(content)) == value,
        _ => false,
    }
}
