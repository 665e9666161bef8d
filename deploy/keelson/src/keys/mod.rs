//! `keelson keys`: changes the keyring step by step, and waits for every API server in between
//! ([`rollout`]).
//!
//! The keyring says which step comes next, so a command that was cut short goes on when it is run
//! again, on any server.

mod encryption;
mod erasure;
mod rollout;
mod secrets;
mod signing;

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::{files, host};
use keelson_membership::keys::{Agreed, follow, load, users_configuration};
use keelson_terminal::{Error, Result, say};

#[derive(clap::Subcommand)]
pub enum Action {
    /// Encrypt the Secrets of an existing cluster, and erase their plain copies from the store's
    /// files on every server
    Encrypt,
    /// Replace a key on every server while the cluster runs
    Rotate {
        #[arg(value_enum)]
        key: Key,
    },
    /// Stop accepting service account tokens that earlier signing keys have signed
    Retire {
        /// Do it even within an hour of the rotation, when pods still have such tokens
        #[arg(long)]
        now: bool,
    },
}

#[derive(Clone, Copy, clap::ValueEnum)]
pub enum Key {
    /// The key that encrypts Secrets; all Secrets are rewritten, and the old key is dropped
    Encryption,
    /// The key that signs service account tokens; earlier tokens work until `keelson keys retire`
    Signing,
}

pub async fn act(layout: &Layout, action: Option<Action>) -> Result<()> {
    host::need_root()?;
    let cluster = Cluster::demand(layout)?;
    cluster.require_server("run the command on a server of the cluster")?;
    let Some(action) = action else {
        return show(layout, &cluster).await;
    };
    if let (
        Action::Encrypt
        | Action::Rotate {
            key: Key::Encryption,
        },
        Some(file),
    ) = (&action, users_configuration(&cluster))
    {
        return Err(Error::new(format!(
            "the API server uses your own encryption configuration, {file}"
        ))
        .hint("change the keys in that file, as docs/tasks/encryption-at-rest.md describes"));
    }
    let _alone = files::lock(&layout.configuration())?;
    // Again under the lock: a token for a second server may have been made meanwhile.
    let mut agreed = Agreed::read(layout, &Cluster::demand(layout)?).await?;
    match action {
        Action::Encrypt => encryption::turn_on(&mut agreed).await,
        Action::Rotate {
            key: Key::Encryption,
        } => encryption::rotate(&mut agreed).await,
        Action::Rotate { key: Key::Signing } => signing::rotate(&mut agreed).await,
        Action::Retire { now } => signing::retire(&mut agreed, now).await,
    }
}

async fn show(layout: &Layout, cluster: &Cluster) -> Result<()> {
    // Another server may have taken a step a moment ago. If the store is away, that is said below.
    let _ = follow(layout, cluster).await;
    let keyring = load(layout)?;
    match (users_configuration(cluster), keyring.encryption.keys().0) {
        (Some(file), _) => say!("Encryption at rest: as {file} says"),
        _ if keyring.encryption.is_changing() => {
            say!(
                "Encryption at rest: a change of the key is unfinished. To finish it: keelson keys encrypt"
            );
        }
        (_, Some(key)) => say!("Encryption at rest: on, with the key {}", key.name),
        (_, None) => say!("Encryption at rest: off. To turn it on: keelson keys encrypt"),
    }
    match secrets::by_prefix(layout).await {
        Ok(all) if all.is_empty() => say!("  The store has no Secrets."),
        Ok(all) => {
            for (prefix, names) in all {
                let form = if prefix.is_empty() {
                    "not encrypted"
                } else {
                    prefix.trim_end_matches(':')
                };
                say!("  {} Secret(s): {form}", names.len());
            }
        }
        Err(error) => say!("  {error}"),
    }
    say!("\nService account keys:");
    let has_next = keyring
        .signing
        .is_some_and(|signing| signing.next.is_some());
    for (index, id) in rollout::key_ids(&files::text(&layout.pki_file("sa", "pub"))?)
        .iter()
        .enumerate()
    {
        let role = match index {
            0 => "signs",
            1 if has_next => "is to sign next. To finish the rotation: keelson keys rotate signing",
            _ => "verifies earlier tokens. To end them: keelson keys retire",
        };
        say!("  {id}  {role}");
    }
    Ok(())
}
