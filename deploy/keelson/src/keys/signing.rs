//! Rotating the key that signs service account tokens, and retiring the keys before it.

use jiff::Timestamp;
use keelson_membership::keys;
use keelson_membership::keys::{Agreed, Signing, SigningKey};
use keelson_terminal::{Error, Progress, Result, say};

use super::rollout;

/// The lifetime of a pod's token, unless the pod asks for another. Its node replaces it before
/// that.
const POD_TOKEN_SECONDS: i64 = 3607;
/// They all have to fit into the response to a joining server.
const MAX_FORMER_KEYS: usize = 100;

pub async fn rotate(agreed: &mut Agreed<'_>) -> Result<()> {
    let mut signing = match agreed.keyring.signing.clone() {
        Some(signing) => signing,
        None => Signing::first(keys::sealing_secret(agreed.layout)?)?,
    };
    if signing.former.len() >= MAX_FORMER_KEYS {
        return Err(Error::new(format!(
            "{MAX_FORMER_KEYS} earlier signing keys still verify tokens"
        ))
        .hint("run `keelson keys retire` first"));
    }
    let mut progress = Progress::new(3);
    // No server may be more than one step behind, also after a command that was cut short.
    progress
        .step("Checking every server", roll_out(agreed, &signing))
        .await?;
    if signing.next.is_none() {
        signing.next = Some(SigningKey::generate()?);
    }
    progress
        .step(
            "Having every server accept the new key",
            roll_out(agreed, &signing),
        )
        .await?;
    signing.switch(Timestamp::now().as_second());
    progress
        .step(
            "Having every server sign with it",
            roll_out(agreed, &signing),
        )
        .await?;
    say!(
        "\nNew tokens are signed with the new key, and earlier ones still work. To end those: keelson keys retire"
    );
    Ok(())
}

pub async fn retire(agreed: &mut Agreed<'_>, at_once: bool) -> Result<()> {
    let Some(mut signing) = agreed.keyring.signing.clone() else {
        return Err(Error::new("there is no earlier signing key")
            .hint("run `keelson keys rotate signing` first"));
    };
    let seconds_left = signing.switched_at + POD_TOKEN_SECONDS - Timestamp::now().as_second();
    if seconds_left > 0 && !at_once && !signing.former.is_empty() {
        return Err(
            Error::new("pods may still have tokens of the previous key").hint(format!(
                "wait {} minutes, or add --now to end those tokens too",
                seconds_left / 60 + 1
            )),
        );
    }
    let mut progress = Progress::new(2);
    progress
        .step("Checking every server", roll_out(agreed, &signing))
        .await?;
    signing.former.clear();
    progress
        .step(
            "Having every server reject the earlier keys",
            roll_out(agreed, &signing),
        )
        .await?;
    say!(
        "\nOnly tokens of the present key work. A token Secret gets a new token when its `token` field is removed."
    );
    Ok(())
}

async fn roll_out(agreed: &mut Agreed<'_>, signing: &Signing) -> Result<()> {
    let is_first_key_alone = agreed.keyring.signing.is_none() && signing.next.is_none();
    if !is_first_key_alone && agreed.keyring.signing.as_ref() != Some(signing) {
        agreed
            .change(|keyring| keyring.signing = Some(signing.clone()))
            .await?;
    }
    rollout::until_all_sign_as(agreed.layout, signing).await
}
