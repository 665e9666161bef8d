//! The change of the CA in steps, on which servers agree by one key in the store.

use keelson_machine::cluster::Layout;
use keelson_machine::pki::{Authority, Pair, Pairs};
use keelson_machine::store::SealedKey;
use keelson_terminal::{Error, Result};
use serde::{Deserialize, Serialize};

use crate::keys::sealing_secret;

const RECORD: SealedKey = SealedKey {
    key: "/keelson/authorities",
    what: "the cluster's CAs",
};

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Step {
    /// Make a new CA, which all trust beside the old one
    Add,
    /// Replace every certificate by one of the new CA
    Switch,
    /// Trust the old CA no more
    Retire,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Authorities {
    One { signer: Pair },
    Added { signer: Pair, next: Pair },
    Switched { signer: Pair, former: String },
}

impl Authorities {
    pub fn after(self, step: Step) -> Result<Self> {
        match (self, step) {
            (Self::One { signer }, Step::Add) => Ok(Self::Added {
                signer,
                next: Authority::make()?,
            }),
            (Self::Added { signer, next }, Step::Switch) => Ok(Self::Switched {
                signer: next,
                former: signer.certificate,
            }),
            (Self::Switched { signer, .. }, Step::Retire) => Ok(Self::One { signer }),
            (state, _) => Err(Error::new("this step is not the next one").hint(state.advice())),
        }
    }

    pub fn advice(&self) -> &'static str {
        match self {
            Self::One { .. } => "One CA is trusted. A change begins with: keelson certs ca add",
            Self::Added { .. } => {
                "Both CAs are trusted. Hand out new kubeconfigs and restart pods that call the API. Then: keelson certs ca switch"
            }
            Self::Switched { .. } => {
                "The new CA signs. Hand out new kubeconfigs once more. Then: keelson certs ca retire"
            }
        }
    }

    fn signer(&self) -> &Pair {
        let (Self::One { signer } | Self::Added { signer, .. } | Self::Switched { signer, .. }) =
            self;
        signer
    }

    /// What `ca.crt` holds.
    pub fn bundle(&self) -> String {
        let other = match self {
            Self::One { .. } => "",
            Self::Added { next, .. } => &next.certificate,
            Self::Switched { former, .. } => former,
        };
        format!("{}{other}", self.signer().certificate)
    }
}

/// With the revision at which it was stored.
pub async fn agreed(layout: &Layout) -> Result<(Authorities, i64)> {
    let (stored, revision) = RECORD
        .read::<Authorities>(layout, &sealing_secret(layout)?)
        .await?;
    let signer = Pairs::lock(layout)?.read("ca")?;
    // A store that went back to an old snapshot must not bring back a CA that was retired.
    let trusted = stored.filter(|stored| signer.certificate.contains(&stored.signer().certificate));
    Ok((trusted.unwrap_or(Authorities::One { signer }), revision))
}

/// Stores a step, unless another was taken since `revision`.
pub async fn agree(layout: &Layout, authorities: &Authorities, revision: i64) -> Result<()> {
    match RECORD
        .write(layout, &sealing_secret(layout)?, authorities, revision)
        .await?
    {
        Some(_) => Ok(()),
        None => Err(Error::new("another command is changing the CA").hint("see `keelson certs`")),
    }
}

/// Brings this server's files to what is agreed.
pub async fn follow(layout: &Layout) -> Result<()> {
    let before = Pairs::lock(layout)?.read("ca")?;
    let (authorities, _) = agreed(layout).await?;
    let wanted = Pair {
        certificate: authorities.bundle(),
        key: authorities.signer().key.clone(),
    };
    let pairs = Pairs::lock(layout)?;
    // A process that changed the files meanwhile may know a later step, so its change is kept.
    if wanted != before && pairs.read("ca")? == before {
        pairs.write("ca", &wanted)
    } else {
        Ok(())
    }
}
