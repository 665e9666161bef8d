//! The cluster's certificate authority and the identities that it signs.

mod authority;
mod certificate;
mod identities;
pub mod kubeconfig;
mod pair;

pub use authority::{Authority, SigningRequest, Subject, verify, witness_admission};
pub use certificate::Certificate;
pub use identities::{ADMINISTRATOR, api_names, ensure, file_names, renew};
pub use pair::{Pair, Pairs};
