//! The names of images, and the credentials that go with them.

pub(crate) mod go_json;
pub mod providers;
pub mod pull_secrets;
pub mod reference;

/// Credentials for one registry, as found in a pull secret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RegistryAuth {
    #[default]
    Anonymous,
    /// Without a user name, the password is an OAuth refresh token.
    Basic { username: String, password: String },
    /// A registry token, sent as it is.
    Bearer { token: String },
}
