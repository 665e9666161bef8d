//! Domains and their name servers, as people write them in flags and objects.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;

use hickory_proto::rr::Name;
use keelson_corefile::Upstreams;

/// Parses a domain name in lower case, as fully qualified with or without a trailing dot. Returns
/// `None` for a name that no DNS packet can hold.
pub fn parse(text: &str) -> Option<Name> {
    let mut name = Name::from_ascii(text).ok()?.to_lowercase();
    name.set_fqdn(true);
    Some(name)
}

pub const PORT: u16 = 53;

/// A domain that has servers of its own: `corp.example=10.0.0.53,10.0.0.54:5353`.
#[derive(Clone, Debug)]
pub struct StubDomain {
    pub(crate) domain: Name,
    pub(crate) servers: Arc<Upstreams>,
}

impl FromStr for StubDomain {
    type Err = String;

    fn from_str(text: &str) -> Result<StubDomain, String> {
        let (domain, servers) = text.split_once('=').ok_or("write DOMAIN=ADDRESS,…")?;
        let domain = parse(domain)
            .filter(|domain| !domain.is_root())
            .ok_or("write a domain before the =")?;
        let server = |text: &str| {
            let plain = text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, PORT));
            plain
                .or_else(|_| text.parse())
                .map_err(|_| format!("{text:?} is no address of a server"))
        };
        let servers = servers.split(',').map(server).collect::<Result<_, _>>()?;
        Ok(StubDomain {
            domain,
            servers: Upstreams::new(servers),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_an_end() {
        let longest = ["a"; 127].join(".");
        assert_eq!(parse(&longest).map(|name| name.num_labels()), Some(127));
        for wrong in [
            format!("{longest}.a"),
            "a..b".to_owned(),
            "a".repeat(64),
            ".a".to_owned(),
        ] {
            assert_eq!(parse(&wrong), None, "{wrong}");
        }
        assert_eq!(
            parse("A.b").map(|name| name.to_string()).as_deref(),
            Some("a.b.")
        );
    }
}
