//! Turning the encryption of Secrets on, and rotating its key: the same steps, each of which may be
//! cut short.

use keelson_machine::store::Access;
use keelson_membership::keys::{Agreed, Encryption};
use keelson_terminal::{Error, Progress, Result, say};

use super::{erasure, rollout, secrets};
use crate::store;

pub async fn turn_on(agreed: &mut Agreed<'_>) -> Result<()> {
    // A store snapshot that was restored may have brought plain Secrets back.
    if let Encryption::On { current } = agreed.keyring.encryption.clone() {
        agreed
            .change(|keyring| {
                keyring.encryption = Encryption::Switched {
                    current,
                    former: None,
                }
            })
            .await?;
    }
    run(agreed).await
}

pub async fn rotate(agreed: &mut Agreed<'_>) -> Result<()> {
    if agreed.keyring.encryption == Encryption::Off {
        return Err(Error::new("Secrets are not encrypted").hint("run `keelson keys encrypt`"));
    }
    run(agreed).await
}

/// Finishes the change that is under way, or makes a whole one.
async fn run(agreed: &mut Agreed<'_>) -> Result<()> {
    let layout = agreed.layout;
    let mut progress = Progress::new(match agreed.keyring.encryption {
        Encryption::Off | Encryption::On { .. } => 6,
        Encryption::Added { .. } => 5,
        Encryption::Switched { .. } => 4,
        Encryption::Rewritten { .. } => 2,
    });
    loop {
        let state = agreed.keyring.encryption.clone();
        let everywhere = || rollout::until_all_encrypt_as(layout, &state);
        match &state {
            Encryption::Off | Encryption::On { .. } => {
                progress.step("Checking every server", everywhere()).await?
            }
            Encryption::Added { .. } => {
                progress
                    .step("Giving every server the new key", everywhere())
                    .await?
            }
            Encryption::Switched { current, .. } => {
                progress
                    .step("Having every server write with it", everywhere())
                    .await?;
                let rewritten = async {
                    secrets::rewrite(layout, current).await?;
                    // A server may have joined meanwhile, with the keys of an earlier step.
                    everywhere().await?;
                    secrets::rewrite(layout, current).await
                };
                progress.step("Rewriting the Secrets", rewritten).await?;
            }
            Encryption::Rewritten { .. } => {
                let erased = async {
                    everywhere().await?;
                    store::erase_history(&Access::own(layout)?).await
                };
                progress
                    .step("Erasing earlier copies from the store's files", erased)
                    .await?;
            }
        }
        agreed
            .change(|keyring| keyring.encryption = state.advanced())
            .await?;
        if let Encryption::On { current } = &agreed.keyring.encryption {
            let key = current.prefix();
            let remaining = progress
                .step(
                    "Replacing the local backups",
                    erasure::erase_other_keys(layout, &key),
                )
                .await?;
            say!(
                "\nAll Secrets are encrypted with the key {}. Take a new backup.",
                current.name
            );
            say!(
                "Earlier backups and store snapshots still hold the Secrets as they were. That includes the backups of"
            );
            say!(
                "the last upgrades, below {} on each server.",
                layout.state().join("programs").display()
            );
            remaining.iter().for_each(|copy| say!("  Also: {copy}"));
            return Ok(());
        }
    }
}
