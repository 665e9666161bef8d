//! What a node may be called.

use keelson_objects::names;
use keelson_terminal::Result;

/// The names of the components' identities and keys in `pki`. The nodes' files share that
/// directory.
pub const COMPONENT_NAMES: [&str; 9] = [
    "admin",
    "operator",
    "apiserver",
    "front-proxy",
    "controllers",
    "scheduler",
    "raftstore",
    "ca",
    "sa",
];

/// A node's files lie beside those of the components, and its certificate must not pass for the API
/// server's.
pub fn node_name(text: &str) -> Result<String, String> {
    let name = any_node_name(text)?;
    let is_of_the_api =
        ["localhost", "kubernetes"].contains(&text) || text.starts_with("kubernetes.default");
    match COMPONENT_NAMES.contains(&text)
        || text == "processes"
        || is_of_the_api
        || is_founders_name(text)
    {
        true => Err("this is the name of a part of the cluster".to_owned()),
        false => Ok(name),
    }
}

/// Whether a member of the store is called as those of the first machine are.
pub fn is_founders_name(name: &str) -> bool {
    name.strip_prefix("member-")
        .is_some_and(|number| number.parse::<u8>().is_ok())
}

/// A name that the API takes for a Node (RFC 1123).
pub fn any_node_name(text: &str) -> Result<String, String> {
    match text.len() <= 63 && names::dns1123_subdomain(text).is_empty() {
        true => Ok(text.to_owned()),
        false => {
            Err("a node's name has at most 63 lower-case letters, digits, '-' and '.'".to_owned())
        }
    }
}
