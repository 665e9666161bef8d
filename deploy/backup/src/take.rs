//! Takes a backup, and opens it again before anybody relies on it.

use std::fs::File;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::files::seal;
use keelson_machine::store::Access;
use keelson_machine::{files, store};
use keelson_membership::keys;
use keelson_terminal::{Error, Result, output};
use sha2::{Digest, Sha256};

use super::archive::{self, Entry, Index, Missing};
use super::passphrase::Passphrases;
use super::present::Present;
use super::volumes::{self, Contents};
use super::workspace::{Workspace, temporary};
use super::{contents, server_key, snapshot, verify};

/// More than a rotation of keys has steps.
const ATTEMPTS: usize = 6;

/// Its file goes when this is dropped.
pub struct Taken {
    pub file: PathBuf,
    pub index: Index,
    /// Why it does not verify, for which the cause is in the cluster: a lost key, say.
    pub flaw: Option<Error>,
    _workspace: Workspace,
}

/// The most that a backup takes on a disk while it is made: the snapshot, the archive and, with a
/// passphrase, that again.
pub fn working_bytes(present: &Present, copies: u64) -> u64 {
    (present.bytes + present.bytes / 4 + (1 << 20)).saturating_mul(copies)
}

/// Changes with the CA and with each step of `keelson keys`.
pub fn credentials(layout: &Layout) -> Result<String> {
    let authorities = Sha256::digest(files::text(&layout.pki_file("ca", "crt"))?);
    Ok(format!(
        "{}-{}",
        keys::load(layout)?.generation,
        hex::encode(&authorities[..8])
    ))
}

pub async fn take(
    layout: &Layout,
    present: &Present,
    passphrase: Option<&str>,
    volumes: Option<&Contents>,
) -> Result<Taken> {
    let workspace = Workspace::anywhere(layout, working_bytes(present, 3))?;
    take_in(
        workspace,
        layout,
        present,
        passphrase,
        String::new(),
        volumes,
    )
    .await
}

/// For an upgrade, which may be what mends the cluster: whatever the store has, verified or not.
pub async fn take_as_it_is(layout: &Layout) -> Result<Taken> {
    take(layout, &Present::even_if_stale(layout).await?, None, None).await
}

pub async fn take_in(
    workspace: Workspace,
    layout: &Layout,
    present: &Present,
    passphrase: Option<&str>,
    fingerprint: String,
    volumes: Option<&Contents>,
) -> Result<Taken> {
    let [plain, sealed, opened] =
        ["plain", "sealed", "opened"].map(|name| workspace.path().join(name));
    let index = save(
        layout,
        present,
        fingerprint,
        volumes,
        passphrase.is_some(),
        &plain,
    )
    .await?;
    if let Some(passphrase) = passphrase {
        let seal = || {
            let mut draft = temporary(&sealed)?;
            seal::seal(
                File::open(&plain)?,
                &mut draft,
                passphrase,
                seal::MANY_ROUNDS,
            )
            .and_then(|()| draft.commit())
        };
        seal().map_err(|error| Error::file("write", &sealed, error))?;
        files::remove(&plain)?;
    }
    let file = if passphrase.is_some() { sealed } else { plain };
    files::directory(&opened, 0o700)?;
    archive::unpack(&file, &opened, &Passphrases::exactly(passphrase))
        .map_err(|error| Error::file("open the new backup", &file, error))?;
    let flaw = verify::unpacked(&Layout::new(&opened)).err();
    files::remove(&opened)?;
    Ok(Taken {
        file,
        index,
        flaw,
        _workspace: workspace,
    })
}

async fn save(
    layout: &Layout,
    present: &Present,
    fingerprint: String,
    volumes: Option<&Contents>,
    is_encrypted: bool,
    file: &Path,
) -> Result<Index> {
    let snapshot = file.with_file_name(archive::SNAPSHOT);
    let mut obstacle = None;
    for _ in 0..ATTEMPTS {
        let (time, before) = (Timestamp::now(), credentials(layout)?);
        files::remove(&snapshot)?;
        store::download(&Access::own(layout)?, &snapshot).await?;
        let summary = snapshot::summary(&snapshot)?;
        // It may have come from another member than the one that has confirmed the revision.
        if summary.revision < present.revision {
            obstacle = Some(
                Error::new("the store's member lags behind the others")
                    .hint("see `keelson store status`"),
            );
            continue;
        }
        let cluster = Cluster::demand(layout)?;
        let (mut contents, keyring) = (contents::read(layout, &cluster)?, keys::load(layout)?);
        // A rotation between the snapshot and the copy of the keys could drop the key that the
        // snapshot's Secrets need.
        if credentials(layout)? != before {
            let error = Error::new("the cluster's keys keep changing");
            obstacle = Some(error.hint("take the backup when `keelson keys` has finished"));
            continue;
        }
        let (writing, reading) = keyring.encryption.keys();
        let mut encryption_keys = summary.encryption_keys;
        encryption_keys.extend(writing.into_iter().chain(reading).map(|key| key.prefix()));
        let index = Index {
            format: archive::FORMAT,
            time,
            root: layout.root().to_owned(),
            store: present.store,
            may_be_stale: present.may_be_stale,
            missing: contents.missing,
            encryption_keys,
            credentials: before,
            fingerprint,
        };
        if is_encrypted && let Ok(key) = files::read(&server_key::file(layout)) {
            let path = server_key::restored_file(&Layout::new(""));
            contents.entries.push(Entry {
                path,
                mode: 0o600,
                content: Some(key),
            });
        }
        if let Some(secret) = volumes.and_then(|volumes| volumes.secret.clone()) {
            let path = volumes::secret_file(&Layout::new(""));
            contents.entries.retain(|entry| entry.path != path);
            contents.entries.push(Entry {
                path,
                mode: 0o600,
                content: Some(secret.into()),
            });
        }
        let listed =
            volumes.map(|volumes| serde_json::to_vec(volumes).expect("objects are always JSON"));
        contents.entries.extend(listed.map(|json| Entry {
            path: Contents::FILE.into(),
            mode: 0o600,
            content: Some(json),
        }));
        archive::pack(&index, &contents.entries, &snapshot, file)
            .map_err(|error| Error::file("write", file, error))?;
        return files::remove(&snapshot).map(|()| index);
    }
    Err(obstacle.expect("each attempt has met one"))
}

impl Taken {
    pub fn warn_of_missing(&self) {
        for Missing { path, reason } in &self.index.missing {
            output::warn(format_args!("Warning: the backup lacks {path}: {reason}"));
        }
    }

    /// For automatic backups, of which a bad one must not take the place of a good one.
    pub fn verified(self) -> Result<Taken> {
        match &self.flaw {
            None => Ok(self),
            Some(flaw) => Err(
                Error::new(format!("the new backup does not verify: {flaw}"))
                    .hint("mend that; until then `keelson backup FILE` saves one all the same"),
            ),
        }
    }
}
