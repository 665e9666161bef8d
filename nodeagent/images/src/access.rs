//! Decides which pods may use an image that is already on the node: any pod that the registry would
//! give it to (KEP-2535).
//!
//! An image that came without credentials, or that nobody pulled (it was imported), is for all
//! pods. One that came with some is for those who have the same; all others have to ask the
//! registry.

use std::collections::HashMap;

use sha2::{Digest, Sha256};

use crate::registries::RegistryAuth;

/// On containerd's record of the image: who it was given to, or [`ANYBODY`].
const LABEL: &str = "keelson.dev/given-to";
const ANYBODY: &str = "anybody";
/// Names of credentials in the label; containerd has a limit for its length.
const REMEMBERED: usize = 64;

type Labels = HashMap<String, String>;

/// A name for credentials that does not tell them.
fn name(auth: &RegistryAuth) -> Option<String> {
    let text = match auth {
        RegistryAuth::Anonymous => return None,
        RegistryAuth::Basic { username, password } => {
            format!("basic\n{}\n{username}\n{password}", username.len())
        }
        RegistryAuth::Bearer { token } => format!("bearer\n{token}"),
    };
    Some(hex::encode(&Sha256::digest(text)[..8]))
}

pub fn is_open_to(labels: &Labels, auths: &[RegistryAuth]) -> bool {
    let Some(given) = labels.get(LABEL) else {
        return true;
    };
    given == ANYBODY
        || auths
            .iter()
            .filter_map(name)
            .any(|name| given.split('.').any(|known| known == name))
}

/// The labels of an image that was just given to `auth`.
pub fn given_to(labels: &Labels, auth: &RegistryAuth) -> Labels {
    let mut labels = labels.clone();
    let known = labels.get(LABEL).map(String::as_str).unwrap_or_default();
    let given = match name(auth) {
        None => ANYBODY.to_owned(),
        Some(_) if known == ANYBODY => known.to_owned(),
        Some(name) => {
            let others = known
                .split('.')
                .filter(|other| !other.is_empty() && *other != name);
            std::iter::once(name.as_str())
                .chain(others)
                .take(REMEMBERED)
                .collect::<Vec<_>>()
                .join(".")
        }
    };
    labels.insert(LABEL.to_owned(), given);
    labels
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_for_those_who_could_pull_them() {
        let user = |name: &str| RegistryAuth::Basic {
            username: name.into(),
            password: "secret".into(),
        };
        let imported = Labels::new();
        assert!(is_open_to(&imported, &[]));
        let anns = given_to(&imported, &user("ann"));
        assert!(is_open_to(&anns, &[user("bob"), user("ann")]));
        assert!(!is_open_to(&anns, &[user("bob")]) && !is_open_to(&anns, &[]));
        let both = given_to(&anns, &user("bob"));
        assert!(is_open_to(&both, &[user("bob")]) && is_open_to(&both, &[user("ann")]));
        let everybodys = given_to(&both, &RegistryAuth::Anonymous);
        assert!(is_open_to(&everybodys, &[]));
        assert!(is_open_to(&given_to(&everybodys, &user("ann")), &[]));
    }
}
