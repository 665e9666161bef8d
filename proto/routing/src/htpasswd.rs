//! The file of users and password hashes that `htpasswd` writes.

use std::collections::HashMap;

/// Each step doubles the time that a guess costs the node.
const HIGHEST_COST: u8 = 12;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hash {
    /// The whole field.
    Bcrypt(String),
    Apr1 {
        salt: String,
        digest: String,
    },
    /// A SHA-1 digest in base64.
    Sha1(String),
}

/// The users who can log in, and the number of the first line that cannot be used.
pub fn read(file: &[u8]) -> (HashMap<String, Hash>, Option<usize>) {
    let (mut users, mut unusable) = (HashMap::new(), None);
    let text = keelson_formats::text::decode_lossy(file);
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        let mut fields = line.split(':');
        match (fields.next(), fields.next().and_then(hash)) {
            _ if line.is_empty() || line.starts_with('#') => {}
            (Some(user), Some(hash)) => drop(users.insert(user.to_owned(), hash)),
            _ => unusable = unusable.or(Some(number)),
        }
    }
    (users, unusable)
}

fn hash(field: &str) -> Option<Hash> {
    match field.split('$').collect::<Vec<_>>()[..] {
        ["", "apr1", salt, digest] if salt.len() <= 8 => Some(Hash::Apr1 {
            salt: salt.into(),
            digest: digest.into(),
        }),
        ["", "2a" | "2b" | "2y", cost, _] => {
            (cost.parse::<u8>().ok()? <= HIGHEST_COST).then(|| Hash::Bcrypt(field.into()))
        }
        _ => field
            .strip_prefix("{SHA}")
            .map(|digest| Hash::Sha1(digest.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_cannot_be_used_are_named() {
        let (users, unusable) =
            read(b"\xef\xbb\xbfann:{SHA}x:a comment\r\n\r\n# none\nbob:$2y$31$x\ncy:plain\n");
        assert_eq!(
            (users, unusable),
            ([("ann".to_owned(), Hash::Sha1("x".into()))].into(), Some(4))
        );
    }
}
