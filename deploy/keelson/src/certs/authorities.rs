//! The change of the CA in steps, on which servers agree by one key in the store.
//!
//! The key lies outside of what the API serves. It is sealed with a secret that all servers share, so that a snapshot of the store
//! gives no CA away.

use std::time::Duration;

use keelson_wire::etcdserverpb::kv_client::KvClient;
use keelson_wire::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, compare, request_op};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result, in_time};
use crate::layout::Layout;
use crate::pki::{Authority, Pair, Pairs};
use crate::store::{Access, Endpoints};
use crate::{files, seal};

const KEY: &str = "/keelson/authorities";
const PATIENCE: Duration = Duration::from_secs(15);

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
            (Self::One { signer }, Step::Add) => Ok(Self::Added { signer, next: Authority::make()? }),
            (Self::Added { signer, next }, Step::Switch) => {
                Ok(Self::Switched { signer: next, former: signer.certificate })
            }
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
        let (Self::One { signer } | Self::Added { signer, .. } | Self::Switched { signer, .. }) = self;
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

fn secret(layout: &Layout) -> Result<String> {
    files::text(&layout.pki_file("sa", "key"))
}

async fn store(layout: &Layout) -> Result<KvClient<tonic::transport::Channel>> {
    Ok(KvClient::new(Access::new(layout, Endpoints::default())?.any().await?))
}

/// With the revision at which it was stored.
pub async fn agreed(layout: &Layout) -> Result<(Authorities, i64)> {
    let what = "read the cluster's CAs from the store";
    let request = RangeRequest { key: KEY.into(), ..RangeRequest::default() };
    let found = in_time(what, PATIENCE, store(layout).await?.range(request)).await?.into_inner().kvs.pop();
    let signer = Pairs::lock(layout)?.read("ca")?;
    let Some(found) = found else { return Ok((Authorities::One { signer }, 0)) };
    let mut text = Vec::new();
    seal::open(&found.value[..], &mut text, &secret(layout)?).map_err(|error| Error::tried(what, error))?;
    let stored: Authorities = serde_json::from_slice(&text).map_err(|error| Error::tried(what, error))?;
    // A store that went back to an old snapshot must not bring back a CA that was retired.
    let is_trusted = signer.certificate.contains(&stored.signer().certificate);
    Ok((if is_trusted { stored } else { Authorities::One { signer } }, found.mod_revision))
}

/// Stores a step, unless another was taken since `revision`.
pub async fn agree(layout: &Layout, authorities: &Authorities, revision: i64) -> Result<()> {
    let what = "write the cluster's CAs to the store";
    let (text, mut value) = (serde_json::to_vec(authorities).expect("texts are always JSON"), Vec::new());
    seal::seal(&text[..], &mut value, &secret(layout)?, 1).map_err(|error| Error::tried(what, error))?;
    let unchanged = Compare {
        target: compare::CompareTarget::Mod.into(),
        key: KEY.into(),
        target_union: Some(compare::TargetUnion::ModRevision(revision)),
        ..Compare::default()
    };
    let put = PutRequest { key: KEY.into(), value: value.into(), ..PutRequest::default() };
    let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
    let request = TxnRequest { compare: vec![unchanged], success, failure: Vec::new() };
    match in_time(what, PATIENCE, store(layout).await?.txn(request)).await?.into_inner().succeeded {
        true => Ok(()),
        false => Err(Error::new("somebody else changes the CA just now").hint("see `keelson certs`")),
    }
}

/// Brings this server's files to what is agreed.
pub async fn follow(layout: &Layout) -> Result<()> {
    let before = Pairs::lock(layout)?.read("ca")?;
    let (authorities, _) = agreed(layout).await?;
    let wanted = Pair { certificate: authorities.bundle(), key: authorities.signer().key.clone() };
    let pairs = Pairs::lock(layout)?;
    // Who changed them meanwhile may know a later step.
    if wanted != before && pairs.read("ca")? == before { pairs.write("ca", &wanted) } else { Ok(()) }
}
