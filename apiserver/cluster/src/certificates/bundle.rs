//! The CA bundle that the API servers copy into objects.
//!
//! While the CA is being changed, their files differ for a moment. So that they do not write
//! against each other, only a server whose file equals the published one corrects the other copies.

use std::time::Duration;

use x509_parser::pem::Pem;

use crate::Cluster;

/// Every server publishes its file here when that changes.
pub const CONFIG_MAP: (&str, &str) = ("kube-system", "extension-apiserver-authentication");
pub const FIELD: &str = "client-ca-file";
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How the names of the CAs begin that `keelson` makes.
const OWN_NAME: &str = "keelson-ca-";

/// This server's file.
pub fn own(cluster: &Cluster) -> Option<String> {
    keelson_formats::text::read(&cluster.settings().trusted.clients).ok()
}

/// The same, if it is the published one.
pub fn agreed(cluster: &Cluster) -> Option<String> {
    let published = cluster
        .cached("", "configmaps", CONFIG_MAP.0, CONFIG_MAP.1)?
        .value()
        .ok()?;
    own(cluster).filter(|own| published["data"][FIELD] == **own)
}

/// Resolves when `read` no longer returns what it does now.
pub fn changed(
    cluster: &Cluster,
    read: fn(&Cluster) -> Option<String>,
) -> impl Future<Output = ()> {
    let before = read(cluster);
    async move {
        loop {
            keelson_process::next_poll(POLL_INTERVAL).await;
            if read(cluster) != before {
                return;
            }
        }
    }
}

/// What takes the place of a copy to which somebody may have added CAs: the bundle, and after it
/// those. None if the copy is right, or has nothing of this cluster's.
pub fn updated(copy: &str, bundle: &str) -> Option<String> {
    let is_own = |block: &&str| {
        let pem = Pem::iter_from_buffer(block.as_bytes())
            .next()
            .and_then(Result::ok);
        let is_named_so = |pem: Pem| {
            pem.parse_x509()
                .is_ok_and(|it| it.subject().to_string().contains(OWN_NAME))
        };
        bundle.contains(block.trim()) || pem.is_some_and(is_named_so)
    };
    let blocks = copy
        .split_inclusive("-----END CERTIFICATE-----")
        .filter(|block| !block.trim().is_empty());
    let (own, added): (Vec<&str>, Vec<&str>) = blocks.partition(is_own);
    let updated = added.iter().fold(bundle.to_owned(), |all, block| {
        format!("{}\n{}\n", all.trim_end(), block.trim())
    });
    (!own.is_empty() && updated != copy).then_some(updated)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ca(name: &str) -> String {
        let mut parameters = rcgen::CertificateParams::default();
        parameters
            .distinguished_name
            .push(rcgen::DnType::CommonName, name);
        parameters
            .self_signed(&rcgen::KeyPair::generate().expect("a key"))
            .expect("signed")
            .pem()
    }

    #[test]
    fn a_retired_ca_goes_and_one_that_was_added_stays() {
        let [old, new, balancer] = ["keelson-ca-1", "keelson-ca-2", "load balancer"].map(ca);
        assert_eq!(updated(&old, &new), Some(new.clone()));
        assert_eq!(
            updated(&format!("{balancer}{old}{new}"), &new),
            Some(format!("{new}{balancer}"))
        );
        assert_eq!(
            [&format!("{new}{balancer}"), &balancer, &new].map(|copy| updated(copy, &new)),
            [None, None, None]
        );
    }
}
