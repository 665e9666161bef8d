//! Opens a member's listeners for peers and clients, with their TLS files.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use keelson_process::Shutdown;
use keelson_process::identity::{ClientAuth, TlsFiles};

use super::PEER_CONNECTIONS;
use crate::listeners::{
    Endpoint, EndpointTls, Entrance, Guests, Handler, ListenAddress, Requests, Services, listen,
};
use crate::options::{Options, duration};
use crate::promises::Promises;
use crate::raft::PeerTls;
use crate::{Error, watch};

/// The path in a URL that names a socket in the file system.
pub(super) fn file(url: &str) -> Option<&Path> {
    url.strip_prefix("unix://").map(Path::new)
}

/// A URL of the flags: whether it is https, and where the listener is.
fn address_of(url: &str) -> Result<(bool, ListenAddress), Error> {
    match file(url) {
        Some(path) if path.is_absolute() => Ok((false, ListenAddress::File(path.to_owned()))),
        Some(_) => Err(Error::Options(format!(
            "cannot listen on {url:?}: a path must follow, as in unix:///run/x"
        ))),
        None => address(url).map(|(secure, address)| (secure, ListenAddress::Address(address))),
    }
}

/// A URL of the flags that is no file: whether it is https, and the address to bind.
pub(super) fn address(url: &str) -> Result<(bool, SocketAddr), Error> {
    let invalid = |why: &str| Error::Options(format!("cannot listen on {url:?}: {why}"));
    let (secure, rest) = match (url.strip_prefix("https://"), url.strip_prefix("http://")) {
        (Some(rest), _) => (true, rest),
        (_, Some(rest)) => (false, rest),
        _ => {
            return Err(invalid(
                "it must begin with http:// or https:// (or unix://, for clients)",
            ));
        }
    };
    let rest = rest.trim_end_matches('/');
    let resolved = std::net::ToSocketAddrs::to_socket_addrs(rest)
        .map_err(|error| invalid(&error.to_string()))?;
    // localhost may be both; etcd takes the IPv4 one.
    let mut addresses: Vec<SocketAddr> = resolved.collect();
    addresses.sort_by_key(SocketAddr::is_ipv6);
    addresses
        .into_iter()
        .next()
        .map(|address| (secure, address))
        .ok_or_else(|| invalid("it has no address"))
}

pub(super) fn files(
    ca: Option<&Path>,
    certificate: Option<&Path>,
    key: Option<&Path>,
    which: &str,
) -> Result<Option<TlsFiles>, Error> {
    match (ca, certificate, key) {
        (None, None, None) => Ok(None),
        (Some(ca), Some(certificate), Some(key)) => Ok(Some(TlsFiles::new(ca, certificate, key))),
        _ => Err(Error::Options(format!(
            "--{which}cert-file, --{which}key-file and --{which}trusted-ca-file must be given together"
        ))),
    }
}

fn peer_files(options: &Options) -> Result<Option<TlsFiles>, Error> {
    let (ca, certificate) = (
        options.peer_trusted_ca_file.as_deref(),
        options.peer_cert_file.as_deref(),
    );
    files(ca, certificate, options.peer_key_file.as_deref(), "peer-")
}

pub(super) fn peer_client_tls(options: &Options) -> Result<Option<PeerTls>, Error> {
    let Some(files) = peer_files(options)? else {
        return Ok(None);
    };
    let mut config = files.client_config()?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Some(Arc::new(config)))
}

fn endpoint_tls(files: Option<TlsFiles>, allowed: &[String]) -> Result<Option<EndpointTls>, Error> {
    let Some(files) = files else { return Ok(None) };
    let mut config = files.server_config(ClientAuth::Required)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Some(EndpointTls {
        config: Arc::new(config),
        allowed: allowed.to_vec(),
        guests: None,
    }))
}

async fn open_listeners(
    name: &'static str,
    urls: &[String],
    tls: Option<EndpointTls>,
    handler: &impl Handler,
    most_connections: usize,
    shutdown: &Shutdown,
) -> Result<Vec<SocketAddr>, Error> {
    let mut bound = Vec::new();
    let slots = Arc::new(tokio::sync::Semaphore::new(most_connections));
    for url in urls {
        let (secure, address) = address_of(url)?;
        let tls = match (secure, &tls) {
            (false, _) => None,
            (true, Some(tls)) => Some(tls.clone()),
            (true, None) => {
                return Err(Error::Options(format!(
                    "{url} needs certificate, key and CA files"
                )));
            }
        };
        let endpoint = Endpoint {
            name,
            address,
            tls,
            slots: slots.clone(),
        };
        let listening = listen(endpoint, handler.clone(), shutdown.clone()).await;
        bound.extend(listening.map_err(|source| Error::Listen {
            url: url.clone(),
            source,
        })?);
    }
    Ok(bound)
}

pub(super) async fn open_peer_listeners(
    options: &Options,
    entrance: &Entrance,
    promises: &Arc<Promises>,
    descriptors: usize,
    shutdown: &Shutdown,
) -> Result<(), Error> {
    let tls = endpoint_tls(peer_files(options)?, &options.peer_cert_allowed_cn)?;
    let tls = tls.map(|tls| EndpointTls {
        guests: Some(Guests::new(promises.clone(), descriptors / 4)),
        ..tls
    });
    let most_connections = PEER_CONNECTIONS.min(descriptors / 8);
    if let Some(url) = options
        .listen_peer_urls
        .iter()
        .find(|url| file(url).is_some())
    {
        return Err(Error::Options(format!(
            "{url}: members reach each other by http:// or https://"
        )));
    }
    open_listeners(
        "peer",
        &options.listen_peer_urls,
        tls,
        entrance,
        most_connections,
        shutdown,
    )
    .await
    .map(drop)
}

pub(super) async fn open_client_listeners(
    options: &Options,
    requests: &Arc<Requests>,
    descriptors: usize,
    shutdown: &Shutdown,
) -> Result<Vec<SocketAddr>, Error> {
    let (ca, certificate) = (
        options.trusted_ca_file.as_deref(),
        options.cert_file.as_deref(),
    );
    let files = files(ca, certificate, options.key_file.as_deref(), "")?;
    let tls = endpoint_tls(files, &options.client_cert_allowed_cn)?;
    let time = |flag: &str, text: &String| {
        let time = duration(text).filter(|time| !time.is_zero());
        time.ok_or_else(|| {
            Error::Options(format!(
                "--{flag}: invalid value {text:?}: expected a duration such as 90s or 1h30m"
            ))
        })
    };
    let header = requests.clone();
    let settings = watch::Settings {
        progress_interval: time(
            "watch-progress-notify-interval",
            &options.watch_progress_notify_interval,
        )?,
        timeout: time("watch-stall-timeout", &options.watch_stall_timeout)?,
        fragment_bytes: options.max_request_bytes as usize,
        knows_own_changes: false,
        header: Arc::new(move |revision| header.header(revision)),
    };
    let services = Services::new(requests, settings);
    // The rest is for the peers, and for the files of the log and of the state.
    let most_connections = (options.max_connections as usize).min(descriptors / 2);
    open_listeners(
        "client",
        &options.listen_client_urls,
        tls,
        &services,
        most_connections,
        shutdown,
    )
    .await
}
