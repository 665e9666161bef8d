//! Takes over the old cluster's CAs and its keys for tokens, so that kubeconfigs and tokens keep
//! working.

use std::net::IpAddr;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keelson_machine::cluster::Layout;
use keelson_machine::pki::{Pair, Pairs};
use keelson_machine::{files, pki};
use keelson_membership::keys;
use keelson_membership::keys::{Encryption, EncryptionKey, Keyring, Signing};
use keelson_objects::names;
use keelson_terminal::{Error, Result};
use x509_parser::prelude::{GeneralName, Pem};

use super::object::{self, Object, text};
use super::old::Old;

pub struct Keys {
    /// The CA that clients trust comes first, and signs. k3s has a second one for its clients'
    /// certificates.
    authorities: Pair,
    signing: Signing,
}

fn directory(old: &Old) -> PathBuf {
    old.k3s
        .as_ref()
        .map_or(old.path("/etc/kubernetes/pki"), |data| {
            data.join("server/tls")
        })
}

impl Keys {
    /// Reads the keys, and checks that Keelson can use them.
    pub fn read(old: &Old) -> Result<Self> {
        let read = |name: &str| {
            let text = files::text(&directory(old).join(name))
                .map(|text| format!("{}\n", text.trim_end()));
            text.map_err(|error| {
                error.hint(
                    "type the command on a server that has its CA's key; the other machines follow",
                )
            })
        };
        let (authorities, private) = match old.k3s {
            Some(_) => {
                let certificate = read("server-ca.crt")? + &read("client-ca.crt")?;
                (
                    Pair {
                        certificate,
                        key: read("server-ca.key")?,
                    },
                    read("service.key")?,
                )
            }
            None => (
                Pair {
                    certificate: read("ca.crt")?,
                    key: read("ca.key")?,
                },
                read("sa.key")?,
            ),
        };
        let unusable = |error: &dyn std::fmt::Display| {
            Error::tried(
                format!("use the keys in {}", directory(old).display()),
                error,
            )
        };
        // After a rotation, the first key signs and the others still verify.
        let blocks = private
            .split("-----BEGIN")
            .skip(1)
            .map(|rest| Signing::first(format!("-----BEGIN{rest}")));
        let mut all = blocks
            .collect::<Result<Vec<_>>>()
            .map_err(|error| unusable(&error))?
            .into_iter();
        let first = all
            .next()
            .ok_or_else(|| unusable(&"there is no key for tokens"))?;
        let keys = Self {
            authorities,
            signing: Signing {
                former: all.map(|it| it.current.public).collect(),
                ..first
            },
        };
        let trial = tempfile::tempdir_in(old.path("/run")).map_err(|error| unusable(&error))?;
        keys.install(&Layout::new(trial.path()))?;
        pki::verify(&Layout::new(trial.path())).map_err(|error| unusable(&error))?;
        Ok(keys)
    }

    pub fn install(&self, layout: &Layout) -> Result<()> {
        Pairs::lock(layout)?.write("ca", &self.authorities)?;
        let encryption = Encryption::On {
            current: EncryptionKey::generate(),
        };
        keys::install(
            layout,
            &Keyring {
                generation: 1,
                encryption,
                signing: Some(self.signing.clone()),
            },
        )
    }
}

/// Returns the names and addresses in the old API server's certificates, by which kubeconfigs may
/// know it. It leaves out those that every API server has.
pub fn api_names(old: &Old, objects: &[Object]) -> Vec<String> {
    let file = directory(old).join(if old.k3s.is_some() {
        "serving-kube-apiserver.crt"
    } else {
        "apiserver.crt"
    });
    let of_listener = object::find(objects, "secrets", "kube-system/k3s-serving")
        .map(|secret| text(secret, "/data/tls.crt"));
    let certificates = files::read(&file)
        .into_iter()
        .chain(of_listener.and_then(|data| STANDARD.decode(data).ok()));
    let mut found =
        Vec::from_iter(certificates.flat_map(|pem| alternative_names(&pem).unwrap_or_default()));
    found.retain(|name| {
        let is_standard = ["kubernetes", "localhost", "127.0.0.1"].contains(&name.as_str())
            || name.starts_with("kubernetes.default");
        let is_valid = name.parse::<IpAddr>().is_ok()
            || names::dns1123_subdomain(name.trim_start_matches("*.")).is_empty();
        is_valid && !is_standard
    });
    found
}

fn alternative_names(pem: &[u8]) -> Option<Vec<String>> {
    let block = Pem::iter_from_buffer(pem).next()?.ok()?;
    let certificate = block.parse_x509().ok()?;
    let dns_name = |name: &GeneralName<'_>| {
        if let GeneralName::DNSName(name) = name {
            Some(name.to_lowercase())
        } else {
            None
        }
    };
    let names = certificate
        .subject_alternative_name()
        .ok()??
        .value
        .general_names
        .iter()
        .filter_map(dns_name);
    Some(
        names
            .chain(
                pki::Certificate::of_der(&block.contents)?
                    .addresses
                    .iter()
                    .map(ToString::to_string),
            )
            .collect(),
    )
}
