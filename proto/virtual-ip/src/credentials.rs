//! With what a machine signs its claims, and whose claims it accepts: those of its own kind under
//! the CAs that it trusts.

use std::cmp::Ordering;

use keelson_process::identity::TlsMaterial;
use keelson_process::identity::incarnation::Component;
use keelson_process::identity::signature::{Authorities, Signer};

pub type Load = dyn Fn() -> Option<TlsMaterial> + Send;

pub struct Credentials {
    pub signer: Signer,
    pub own: Component,
    authorities: Authorities,
    /// Rises when the files change. What was concluded from earlier ones is void.
    pub generation: u64,
}

impl Credentials {
    /// None: other machines would not accept claims that are signed with it.
    pub fn new(material: &TlsMaterial, generation: u64) -> Option<Credentials> {
        let signer = Signer::new(&material.certificate, &material.key).ok()?;
        let (own, authorities) = (
            Component::of_certificate(signer.certificate())?,
            Authorities::new(&material.ca).ok()?,
        );
        authorities
            .have_issued(signer.certificate())
            .then_some(Credentials {
                signer,
                own,
                authorities,
                generation,
            })
    }

    /// How the incarnation of a certificate compares with this machine's. None: its claims do not
    /// count, as a node's for the API's address.
    pub fn accept(&self, certificate: &[u8]) -> Option<Ordering> {
        let peer =
            Component::of_certificate(certificate).filter(|peer| peer.kind == self.own.kind)?;
        self.authorities
            .have_issued(certificate)
            .then(|| peer.incarnation.cmp(&self.own.incarnation))
    }
}

/// Follows renewals of the certificate and rotations of the CA.
pub struct Identity<'a> {
    load: Option<&'a Load>,
    read: Option<TlsMaterial>,
    credentials: Option<Credentials>,
}

impl<'a> Identity<'a> {
    pub fn new(load: Option<&'a Load>) -> Self {
        Identity {
            load,
            read: None,
            credentials: None,
        }
    }

    pub fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    /// Files that do not fit together change nothing: a key and its certificate are not replaced in
    /// one step.
    pub fn refresh(&mut self) {
        let Some(new) = self.load.and_then(|load| load()) else {
            return;
        };
        let is_same = |old: &TlsMaterial| {
            (&old.ca, &old.certificate, &old.key) == (&new.ca, &new.certificate, &new.key)
        };
        if self.read.as_ref().is_some_and(is_same) {
            return;
        }
        let generation = self
            .credentials
            .as_ref()
            .map_or(0, |credentials| credentials.generation + 1);
        self.credentials = Credentials::new(&new, generation).or(self.credentials.take());
        if self.credentials.is_none() {
            tracing::warn!(
                "claims to virtual IPs are not signed: the certificate is no API server's or node's of the CA"
            );
        }
        self.read = Some(new);
    }
}
