//! Where a connection goes: to a pod, or to a host.

use http::Uri;
use keelson_formats::host::without_brackets;

/// The schemes of the URIs by which a client tells connections apart.
const POD: &str = "pod";
const HOST: &str = "host";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    Pod {
        namespace: String,
        name: String,
        port: u16,
    },
    Host {
        host: String,
        port: u16,
    },
}

impl Destination {
    /// A URI for the path (which begins with a slash) that is the same for whatever may share
    /// connections.
    pub fn uri(&self, path: &str) -> Result<Uri, http::Error> {
        let (scheme, authority) = match self {
            Destination::Pod {
                namespace,
                name,
                port,
            } => (POD, format!("{name}.{namespace}:{port}")),
            Destination::Host { host, port } if host.contains(':') => {
                (HOST, format!("[{host}]:{port}"))
            }
            Destination::Host { host, port } => (HOST, format!("{host}:{port}")),
        };
        Uri::builder()
            .scheme(scheme)
            .authority(authority)
            .path_and_query(path)
            .build()
    }

    pub(super) fn of_uri(uri: &Uri) -> Option<Destination> {
        let (host, port) = (uri.host()?, uri.port_u16()?);
        if uri.scheme_str()? != POD {
            return Some(Destination::Host {
                host: without_brackets(host).to_owned(),
                port,
            });
        }
        // A pod's name may have dots, a namespace's has none.
        let (name, namespace) = host.rsplit_once('.')?;
        Some(Destination::Pod {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            port,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uris_lead_back() {
        let pod = |name: &str| Destination::Pod {
            namespace: "web".into(),
            name: name.into(),
            port: 8443,
        };
        let host = |host: &str| Destination::Host {
            host: host.into(),
            port: 443,
        };
        for (destination, uri) in [
            (pod("a-1"), "pod://a-1.web:8443/x?y=z"),
            (pod("a.b.c"), "pod://a.b.c.web:8443/x?y=z"),
            (
                host("hooks.example.com"),
                "host://hooks.example.com:443/x?y=z",
            ),
            (host("fd00::1"), "host://[fd00::1]:443/x?y=z"),
        ] {
            let made = destination.uri("/x?y=z").expect("a URI");
            assert_eq!(made.to_string(), uri);
            assert_eq!(Destination::of_uri(&made), Some(destination));
        }
    }
}
