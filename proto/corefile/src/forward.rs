//! `forward ZONE SERVERS... { OPTIONS }`: the name servers of a zone.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use crate::names;
use crate::problems::Problems;
use crate::syntax::Directive;

const PORT: u16 = 53;
/// CoreDNS has the same limit.
const MAX_SERVERS: usize = 15;
const TUNING: [&str; 6] = [
    "expire",
    "health_check",
    "max_concurrent",
    "max_fails",
    "policy",
    "prefer_udp",
];

/// Name servers that know the same names.
#[derive(Debug)]
pub struct Upstreams {
    /// If there is none, every query fails.
    pub addresses: Box<[SocketAddr]>,
    /// The index of the server that responded last, so that a dead one is not waited for each time.
    pub good: AtomicUsize,
    pub is_tcp_only: bool,
}

impl Upstreams {
    pub fn new(addresses: Box<[SocketAddr]>) -> Arc<Upstreams> {
        Arc::new(Upstreams {
            addresses,
            good: AtomicUsize::new(0),
            is_tcp_only: false,
        })
    }
}

pub struct Forward {
    zones: Vec<String>,
    except: Vec<String>,
    /// `None` stands for the node's resolvers.
    pub servers: Option<Arc<Upstreams>>,
}

impl Forward {
    /// Returns `None` if the directive names only the cluster's DNS server, at one of its `own`
    /// addresses or on loopback. That is how a server block hands a rewritten name to CoreDNS's
    /// main block, which happens here without a packet that could loop.
    pub fn read(
        directive: &Directive<'_>,
        own: &[IpAddr],
        problems: &mut Problems,
    ) -> Result<Option<Forward>, String> {
        let (zone, targets) = match &directive.words[..] {
            [_, zone, targets @ ..] if !targets.is_empty() && zone.parse::<IpAddr>().is_err() => {
                (*zone, targets)
            }
            _ => {
                return Err(
                    "expected a zone and its servers, as in `forward . 10.0.0.53`".to_owned(),
                );
            }
        };
        if targets.len() > MAX_SERVERS {
            return Err(format!("the line names more than {MAX_SERVERS} servers"));
        }
        let zones = names::zones(&[zone])?;
        let (mut except, mut is_tcp_only) = (Vec::new(), false);
        for option in directive.children() {
            match &option.words[..] {
                ["except", zones @ ..] => except.extend(zones),
                ["force_tcp"] => is_tcp_only = true,
                [name, ..] if TUNING.contains(name) => problems.harmless(option.line),
                _ => problems.mistake(
                    option.line,
                    "of the options of `forward`, only except and force_tcp are supported",
                ),
            }
        }
        let except = names::zones(&except)?;
        if targets == ["/etc/resolv.conf"] {
            return Ok(Some(Forward {
                zones,
                except,
                servers: None,
            }));
        }
        let (mut addresses, mut has_unusable) = (Vec::new(), false);
        for target in targets {
            match server(target) {
                Ok(server)
                    if own.contains(&server.ip())
                        || (server.ip().is_loopback() && server.port() == PORT) => {}
                Ok(server) => addresses.push(server),
                Err(reason) => {
                    has_unusable = true;
                    problems.mistake(directive.line, &reason);
                }
            }
        }
        // A zone without a usable server fails, because its names are not meant for the default
        // servers.
        if addresses.is_empty() && !has_unusable {
            return Ok(None);
        }
        let servers = Upstreams {
            addresses: addresses.into(),
            good: AtomicUsize::new(0),
            is_tcp_only,
        };
        Ok(Some(Forward {
            zones,
            except,
            servers: Some(Arc::new(servers)),
        }))
    }

    /// Returns the zone by which the directive applies to the name.
    pub fn zone_of(&self, name: &str) -> Option<&str> {
        names::closest(&self.zones, name).filter(|_| names::closest(&self.except, name).is_none())
    }
}

fn server(text: &str) -> Result<SocketAddr, String> {
    let plain = text
        .strip_prefix("dns://")
        .unwrap_or(text)
        .trim_end_matches(',');
    if plain.contains("://") {
        return Err(format!("{text:?} is not used: only plain DNS is supported"));
    }
    let without_port = keelson_formats::host::without_brackets(plain)
        .parse()
        .map(|ip| SocketAddr::new(ip, PORT));
    let server = without_port.or_else(|_| plain.parse()).ok();
    server
        .map(|server| SocketAddr::new(server.ip().to_canonical(), server.port()))
        .filter(|server| {
            server.port() != 0 && !server.ip().is_unspecified() && !server.ip().is_multicast()
        })
        .ok_or_else(|| format!("{text:?} is not the IP address of a server"))
}
