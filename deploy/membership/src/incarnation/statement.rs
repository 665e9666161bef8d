//! "This incarnation has begun", signed with the key of the cluster's CA. Only a server or a backup
//! has that key, so it does not matter who passes a statement on.

use std::fmt::{self, Display, Formatter};

use jiff::Timestamp;
use keelson_machine::cluster::{Layout, Server};
use keelson_machine::pki::Pairs;
use keelson_process::identity::signature::{Authorities, Signer};
use keelson_terminal::{Error, Result};
use serde::{Deserialize, Serialize};

const PURPOSE: &str = "the beginning of an incarnation";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Cause {
    Recovery,
    /// Also a cause that only a later release knows.
    #[serde(other)]
    Restore,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statement {
    pub incarnation: u64,
    pub cause: Cause,
    /// Unix seconds.
    pub began: i64,
    /// The servers that the incarnation began with.
    pub servers: Vec<Server>,
}

/// The text stays as it was signed, also with fields that this release does not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signed {
    text: String,
    /// The signature, in hex.
    signature: String,
}

impl Statement {
    pub(super) fn sign(&self, layout: &Layout) -> Result<Signed> {
        let ca = Pairs::lock(layout)?.read("ca")?;
        let text = serde_json::to_string(self).expect("a statement is always JSON");
        let signer = Signer::new(ca.certificate.as_bytes(), ca.key.as_bytes());
        let signature = signer.and_then(|signer| signer.sign(PURPOSE, text.as_bytes()));
        let signature =
            signature.map_err(|error| Error::tried("sign with the cluster's CA", error))?;
        Ok(Signed {
            text,
            signature: hex::encode(signature),
        })
    }
}

/// Such as "restored at 192.0.2.1 on 2030-01-01T00:00:00Z".
impl Display for Statement {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        formatter.write_str(if self.cause == Cause::Recovery {
            "recovered"
        } else {
            "restored"
        })?;
        self.servers
            .iter()
            .try_for_each(|server| write!(formatter, " at {}", server.address))?;
        write!(
            formatter,
            " on {}",
            Timestamp::from_second(self.began).unwrap_or_default()
        )
    }
}

impl Signed {
    /// Whoever has signed it.
    pub fn read(&self) -> Option<Statement> {
        serde_json::from_str(&self.text).ok()
    }

    /// 0 if it cannot be read.
    pub fn incarnation(&self) -> u64 {
        self.read().map_or(0, |statement| statement.incarnation)
    }

    pub fn is_by(&self, authorities: &Authorities) -> bool {
        hex::decode(&self.signature).is_ok_and(|signature| {
            authorities.have_signed(PURPOSE, self.text.as_bytes(), &signature)
        })
    }
}
