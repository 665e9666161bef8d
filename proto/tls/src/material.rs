//! An identity of the cluster, and the rustls configurations made of it.

use std::sync::Arc;

use rustls::server::NoClientAuth;
use rustls::server::danger::ClientCertVerifier;
use rustls::{ClientConfig, ServerConfig};

use crate::bundle::{Bundle, ClientVerifier};
use crate::pem::{Error, chain, key};

/// Whether a server asks its clients for certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    Required,
    Optional,
    None,
}

/// One identity in PEM, in memory.
#[derive(Clone)]
pub struct TlsMaterial {
    pub ca: Vec<u8>,
    pub certificate: Vec<u8>,
    pub key: Vec<u8>,
}

impl TlsMaterial {
    pub fn server_config(&self, client_auth: ClientAuth) -> Result<ServerConfig, Error> {
        let builder =
            crate::server().with_client_cert_verifier(client_verifier(&self.ca, client_auth)?);
        Ok(builder.with_single_cert(chain(&self.certificate)?, key(&self.key)?)?)
    }

    pub fn client_config(&self) -> Result<ClientConfig, Error> {
        let builder = Bundle::of_cluster(&self.ca)?.client_config();
        Ok(builder.with_client_auth_cert(chain(&self.certificate)?, key(&self.key)?)?)
    }
}

pub fn client_verifier(
    ca: &[u8],
    client_auth: ClientAuth,
) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    Ok(match client_auth {
        ClientAuth::None => Arc::new(NoClientAuth),
        _ => Arc::new(ClientVerifier {
            bundle: Bundle::of_cluster(ca)?,
            is_mandatory: client_auth == ClientAuth::Required,
        }),
    })
}
