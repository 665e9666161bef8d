//! This server's copy of the keyring, and the files of the API server that follow from it.

use std::io::ErrorKind;
use std::path::PathBuf;

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::files;
use keelson_machine::pki::Pairs;
use keelson_machine::store::records;
use keelson_terminal::{Error, Result, say};

use super::keyring::Keyring;
use super::{Encryption, EncryptionKey, Signing};

/// The keyring's file name, both in the server's `pki` directory and in what a joining server is
/// sent.
pub const KEYRING: &str = "keyring.json";

fn path(layout: &Layout) -> PathBuf {
    layout.pki().join(KEYRING)
}

/// A server without the file has never changed a key.
pub fn load(layout: &Layout) -> Result<Keyring> {
    let path = path(layout);
    let damaged = |problem: &dyn std::fmt::Display| {
        Error::new(format!("{} {problem}", path.display()))
            .hint("copy it from another server or from a backup: Secrets cannot be read without it")
    };
    match files::retried(|| keelson_files::read_editable(&path)) {
        Ok(text) => serde_json::from_slice(&text)
            .map_err(|error| damaged(&format_args!("is damaged: {error}"))),
        // Going on would write over the last copy of the keys.
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let configuration = layout.encryption_config();
            match files::exists(&configuration)?
                && files::text(&configuration)?.contains("secret\"")
            {
                true => Err(damaged(&"is missing")),
                false => Ok(Keyring::default()),
            }
        }
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            Err(damaged(&format_args!("is damaged: {error}")))
        }
        Err(error) => Err(Error::file("read", &path, error)),
    }
}

/// Keeps the keyring unless this server has a later one, and writes the files that follow from
/// whichever counts. After a crash in between, the next call finishes it.
pub fn install(layout: &Layout, keyring: &Keyring) -> Result<()> {
    let _pairs = Pairs::lock(layout)?;
    let own = load(layout)?;
    let is_later = keyring.generation > own.generation;
    if is_later {
        files::write(
            &path(layout),
            &serde_json::to_vec_pretty(keyring).expect("texts are always JSON"),
            0o600,
        )?;
    }
    let keyring = if is_later { keyring } else { &own };
    files::write(
        &layout.encryption_config(),
        keyring.encryption.configuration().as_bytes(),
        0o600,
    )?;
    if let Some(signing) = &keyring.signing {
        // The private key is written first, so that a server that publishes a key as its first
        // already signs with it.
        files::write(
            &layout.pki_file("sa", "key"),
            signing.current.private.as_bytes(),
            0o600,
        )?;
        files::write(
            &layout.pki_file("sa", "pub"),
            signing.public_keys().as_bytes(),
            0o600,
        )?;
    }
    Ok(())
}

/// Writes the key files that the API server needs. A new cluster gets an encryption key; any other
/// gets a configuration that changes nothing, so that encryption can be turned on later without a
/// restart.
pub fn ensure(layout: &Layout, cluster: &Cluster) -> Result<()> {
    let is_new = cluster.joined.is_none() && !records::has_data(layout, cluster);
    let mut keyring = load(layout)?;
    match (users_configuration(cluster), keyring.encryption.keys().0) {
        (None, None) if is_new && keyring.generation == 0 => {
            keyring.generation = 1;
            keyring.encryption = Encryption::On {
                current: EncryptionKey::generate(),
            };
        }
        (Some(file), Some(key))
            if files::text(file.as_ref()).is_ok_and(|text| !text.contains(&key.name)) =>
        {
            say!(
                "\nWarning: {file} lacks the key {} of {}. Secrets that were written with that key cannot be read.",
                key.name,
                layout.encryption_config().display()
            )
        }
        _ => {}
    }
    install(layout, &keyring)
}

/// Checks the keys of an unpacked backup, and writes the files that follow from its keyring, as the
/// first start would.
pub fn verify(backup: &Layout) -> Result<()> {
    install(backup, &Keyring::default())?;
    let public = Signing::first(files::text(&backup.pki_file("sa", "key"))?)?
        .current
        .public;
    match files::text(&backup.pki_file("sa", "pub"))?.contains(public.trim()) {
        true => Ok(()),
        false => Err(Error::new(
            "sa.pub lacks the public key of sa.key, so no service account token would be accepted",
        )),
    }
}

/// The file of the user's own `--flag apiserver=--encryption-provider-config=FILE`.
pub fn users_configuration(cluster: &Cluster) -> Option<&str> {
    let flags = cluster.extra_flags.get("apiserver")?;
    flags
        .iter()
        .rev()
        .find_map(|flag| flag.strip_prefix("--encryption-provider-config="))
}

/// What seals the keys of the store by which servers agree. It is the same on all servers, and
/// never changes.
pub fn sealing_secret(layout: &Layout) -> Result<String> {
    // Read before the keyring: while that has no secret of its own, this file has not been
    // replaced.
    let first = files::text(&layout.pki_file("sa", "key"))?;
    Ok(load(layout)?
        .signing
        .map_or(first, |signing| signing.sealing_secret))
}

#[cfg(test)]
mod tests {
    use keelson_machine::cluster::Network;

    use super::*;
    use crate::keys::SigningKey;

    fn cluster() -> Cluster {
        Cluster::new(1, Network::Host, 1, 1, PathBuf::new())
    }

    #[test]
    fn only_a_new_cluster_without_a_configuration_of_its_own_gets_a_key() -> Result<()> {
        let mut own = cluster();
        own.extra_flags.insert(
            "apiserver".into(),
            vec!["--encryption-provider-config=/own".into()],
        );
        for (cluster, has_data, expected) in [
            (cluster(), false, true),
            (cluster(), true, false),
            (own, false, false),
        ] {
            let root = tempfile::tempdir().expect("a directory");
            let layout = Layout::new(root.path());
            if has_data {
                files::write(&layout.store("member-1").join("member.json"), b"{}", 0o600)?;
            }
            ensure(&layout, &cluster)?;
            let first = files::text(&layout.encryption_config())?;
            assert_eq!(
                (load(&layout)?.is_in_use(), first.contains("secretbox")),
                (expected, expected)
            );
            ensure(&layout, &cluster)?;
            files::remove(&path(&layout))?;
            assert_eq!(
                ensure(&layout, &cluster).is_err(),
                expected,
                "a lost keyring is noticed"
            );
            assert_eq!(files::text(&layout.encryption_config())?, first);
        }
        Ok(())
    }

    #[test]
    fn an_earlier_keyring_changes_nothing_and_the_sealing_secret_stays() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let (layout, first) = (Layout::new(root.path()), SigningKey::generate()?.private);
        files::write(&layout.pki_file("sa", "key"), first.as_bytes(), 0o600)?;
        let mut signing = Signing {
            next: Some(SigningKey::generate()?),
            ..Signing::first(first.clone())?
        };
        let added = Keyring {
            generation: 1,
            signing: Some(signing.clone()),
            ..Keyring::default()
        };
        signing.switch(1);
        install(
            &layout,
            &Keyring {
                generation: 2,
                signing: Some(signing.clone()),
                ..Keyring::default()
            },
        )?;
        // As a crash after the keyring was written leaves it.
        files::write(&layout.pki_file("sa", "key"), first.as_bytes(), 0o600)?;
        install(&layout, &added)?;
        assert_eq!(
            files::text(&layout.pki_file("sa", "key"))?,
            signing.current.private
        );
        assert_eq!(sealing_secret(&layout)?, first);
        Ok(())
    }
}
