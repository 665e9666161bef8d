//! What all servers of a cluster have in common, and no other machine has: the keys that everybody
//! in it trusts.
//!
//! Every machine makes its own keys, and none of those ever leaves it. The keys here are the
//! cluster's, not a machine's: a server that lacked them could neither let machines join nor read
//! the tokens that another server signed, and the cluster would end with its first machine. They
//! are handed over for the token of a server alone, over the connection whose other end the token
//! names ([`pinned`](super::pinned)). Who has such a token can become the cluster: it is to be kept
//! like a root password.

use std::collections::BTreeMap;

use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_machine::pki::{Pair, Pairs};
use keelson_terminal::{Error, Result};

use crate::keys::{self, KEYRING};

/// Files of the cluster's `pki`: name and extension.
const KEYS: [(&str, &str); 3] = [("ca", "key"), ("sa", "key"), ("sa", "pub")];

/// The contents of the key files, keyed by file name.
pub type Keys = BTreeMap<String, String>;

pub fn keys(layout: &Layout) -> Result<Keys> {
    let read = |(name, extension): (&str, &str)| {
        let file = layout.pki_file(name, extension);
        let text =
            std::fs::read_to_string(&file).map_err(|error| Error::file("read", &file, error))?;
        Ok((format!("{name}.{extension}"), text))
    };
    let _pairs = Pairs::lock(layout)?;
    let mut keys: Keys = KEYS.into_iter().map(read).collect::<Result<_>>()?;
    if keys::load(layout)?.is_in_use() {
        keys.insert(
            KEYRING.to_owned(),
            files::text(&layout.pki().join(KEYRING))?,
        );
    }
    Ok(keys)
}

/// `authorities` is what `ca.crt` is to hold.
pub fn take_over(layout: &Layout, keys: &Keys, authorities: &str) -> Result<()> {
    let sent = |file: &str| {
        keys.get(file)
            .ok_or_else(|| Error::new(format!("the cluster did not send its {file}")))
    };
    let (ca, private, public) = (sent("ca.key")?, sent("sa.key")?, sent("sa.pub")?);
    let (pairs, keyring) = (Pairs::lock(layout)?, layout.pki().join(KEYRING));
    pairs.write(
        "ca",
        &Pair {
            certificate: authorities.to_owned(),
            key: ca.clone(),
        },
    )?;
    // The machine may have the keys of another cluster, or of another time.
    files::remove(&layout.encryption_config())?;
    let write_keyring = || match keys.get(KEYRING) {
        Some(text) => files::write(&keyring, text.as_bytes(), 0o600),
        None => files::remove(&keyring),
    };
    // The cluster's ID comes from its first signing key, which must be in one of the two files
    // wherever this is cut short.
    if keys
        .get(KEYRING)
        .is_some_and(|text| text.contains("sealingSecret"))
    {
        write_keyring()?;
    }
    files::write(&layout.pki_file("sa", "key"), private.as_bytes(), 0o600)?;
    files::write(&layout.pki_file("sa", "pub"), public.as_bytes(), 0o600)?;
    write_keyring()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_has_the_keys_of_the_one_before_it_and_gets_no_other_file() {
        let roots =
            [tempfile::tempdir(), tempfile::tempdir()].map(|root| root.expect("a directory"));
        let [first, second] = roots.each_ref().map(|root| Layout::new(root.path()));
        for (name, extension) in KEYS {
            files::write(&first.pki_file(name, extension), name.as_bytes(), 0o600)
                .expect("written");
        }
        let mut sent = keys(&first).expect("all are there");
        sent.insert("../../odd".to_owned(), "x".to_owned());
        take_over(&second, &sent, "").expect("written");
        assert_eq!(
            keys(&second).expect("all are there"),
            keys(&first).expect("all are there")
        );
        assert_eq!(
            std::fs::read_dir(second.pki())
                .expect("a directory")
                .count(),
            KEYS.len() + 1
        );
        sent.remove("ca.key");
        assert!(take_over(&second, &sent, "").is_err());
    }
}
