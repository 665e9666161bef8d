//! Between the store's keys and the API's names. A custom resource's key says what it is, so it
//! needs no definition.

use std::collections::HashMap;
use std::sync::Arc;

use apiserver_registry::{Kind, Registry};
use keelson_objects::status::{GroupResource, StatusError};

use super::files::Namespaces;

pub(super) const ROOT: &str = "/registry/";

/// An object, or with an empty name all objects of a resource in a namespace or in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, serde::Serialize)]
pub(super) struct Name {
    pub group: String,
    pub resource: String,
    pub namespace: String,
    pub name: String,
}

pub(super) struct Names {
    /// The built-in kinds that are stored.
    by_prefix: HashMap<String, Arc<Kind>>,
}

impl Name {
    pub fn is(&self, group: &str, resource: &str) -> bool {
        self.group == group && self.resource == resource
    }
}

impl Names {
    pub fn new(registry: &Registry) -> Names {
        let stored = registry
            .kinds()
            .iter()
            .filter(|kind| kind.has_own_storage());
        Names {
            by_prefix: stored
                .map(|kind| (kind.storage_prefix.to_string(), kind.clone()))
                .collect(),
        }
    }

    /// Group, resource, namespace and name. None: the key is no object's.
    pub fn split<'a>(&'a self, key: &'a [u8]) -> Option<[&'a str; 4]> {
        let key = std::str::from_utf8(key).ok()?;
        let mut slashes = key.match_indices('/').skip(2).take(2);
        let built_in = slashes
            .find_map(|(slash, _)| Some((self.by_prefix.get(&key[..=slash])?, &key[slash + 1..])));
        let (group, resource, rest) = match built_in {
            Some((kind, rest)) => (&*kind.group, &*kind.resource, rest),
            None => {
                let (group, rest) = key
                    .strip_prefix(ROOT)?
                    .split_once('/')
                    .filter(|(group, _)| group.contains('.'))?;
                let (resource, rest) = rest.split_once('/')?;
                (group, resource, rest)
            }
        };
        let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
        Some([group, resource, namespace, name])
    }

    pub fn of(&self, key: &[u8]) -> Option<Name> {
        let [group, resource, namespace, name] = self.split(key)?.map(str::to_owned);
        Some(Name {
            group,
            resource,
            namespace,
            name,
        })
    }

    /// The key of an object, or without a name what the keys of a collection begin with. It is
    /// never that of another resource or namespace than the one that was authorized.
    pub fn key(&self, name: &Name) -> Result<String, StatusError> {
        let Name {
            group,
            resource,
            namespace,
            name,
        } = name;
        if [group, resource, namespace, name]
            .iter()
            .any(|part| part.contains('/'))
            || resource.is_empty()
        {
            return Err(StatusError::bad_request(
                "name a resource; no group, resource, namespace or name has a slash",
            ));
        }
        // Both groups of Events have the same objects.
        let stored_group = if group == "events.k8s.io" && resource == "events" {
            ""
        } else {
            group.as_str()
        };
        let prefix = match self
            .by_prefix
            .values()
            .find(|kind| kind.group == stored_group && kind.resource == *resource)
        {
            Some(kind) => kind.storage_prefix.to_string(),
            None if group.contains('.') => format!("{ROOT}{group}/{resource}/"),
            None => {
                return Err(StatusError::not_found(
                    &GroupResource::new("", "the history of"),
                    resource,
                ));
            }
        };
        Ok(if namespace.is_empty() {
            format!("{prefix}{name}")
        } else {
            format!("{prefix}{namespace}/{name}")
        })
    }
}

impl Namespaces for Names {
    fn of_key<'a>(&'a self, key: &'a [u8]) -> &'a str {
        self.split(key).map_or("", |[_, _, namespace, _]| namespace)
    }
}

/// Whether a key is the one that [`Names::key`] gave, or in the collection that it gave.
pub(super) fn is_within(key: &[u8], wanted: &str) -> bool {
    if wanted.ends_with('/') {
        key.starts_with(wanted.as_bytes())
    } else {
        key == wanted.as_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_names_lead_to_each_other() {
        let names = Names::new(&Registry::new(apiserver_kinds::all()));
        for (key, parts) in [
            ("/registry/pods/a/b", ["", "pods", "a", "b"]),
            ("/registry/minions/n", ["", "nodes", "", "n"]),
            ("/registry/services/specs/a/b", ["", "services", "a", "b"]),
            (
                "/registry/deployments/a/b",
                ["apps", "deployments", "a", "b"],
            ),
            (
                "/registry/example.com/widgets/a/b",
                ["example.com", "widgets", "a", "b"],
            ),
            (
                "/registry/example.com/globals/b",
                ["example.com", "globals", "", "b"],
            ),
        ] {
            assert_eq!(names.split(key.as_bytes()), Some(parts));
            assert_eq!(names.key(&names.of(key.as_bytes()).unwrap()).unwrap(), key);
        }
        assert_eq!(names.split(b"/registry/author"), None);
        let sneaking = Name {
            resource: "secrets".into(),
            name: "other/password".into(),
            ..Name::default()
        };
        assert!(names.key(&sneaking).is_err());
        let in_events = Name {
            group: "events.k8s.io".into(),
            resource: "secrets".into(),
            ..Name::default()
        };
        assert_eq!(
            names.key(&in_events).unwrap(),
            "/registry/events.k8s.io/secrets/"
        );
    }
}
