//! The cluster's certificate authority and the identities that it signs.

mod authority;
mod certificate;
mod identities;
mod pair;

pub use authority::{Authority, SigningRequest, Subject};
pub use certificate::Certificate;
pub use identities::{api_names, ensure, renew};
pub use pair::{Pair, Pairs};
