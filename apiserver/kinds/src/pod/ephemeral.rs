//! pods/ephemeralcontainers: containers that somebody adds to a running pod to look for a fault in
//! it. None is changed or taken away again.

use apiserver_registry::{Context, Variant};
use apiserver_validation::fields::{Fields, FieldsMut, same};
use apiserver_validation::{Errors, Path};
use keelson_objects::field::FieldError;
use serde_json::Value;

use super::{annotations, strategy};

const LIST: &str = "ephemeralContainers";

pub struct EphemeralContainers;

impl Variant for EphemeralContainers {
    fn prepare(&self, _context: &Context<'_>, pod: &mut Value, old: &Value) {
        let containers = pod.sub("spec").sub(LIST).clone();
        *pod = unowned(old);
        pod.object("spec").put(LIST, containers);
    }

    fn validate(&self, _context: &Context<'_>, pod: &Value, old: &Value) -> Vec<FieldError> {
        validate(pod, old).into_vec()
    }
}

fn validate(pod: &Value, old: &Value) -> Errors {
    let mut errors = Errors::new();
    if annotations::is_mirror(old) {
        errors.forbidden(
            &Path::root(""),
            "static pods do not support ephemeral containers",
        );
        return errors;
    }
    strategy::validate_pod(pod, &mut errors);
    let spec = Path::root("spec");
    let path = spec.child(LIST);
    let containers = pod.sub("spec").items(LIST);
    for before in old.sub("spec").items(LIST) {
        let name = before.text("name");
        match containers
            .iter()
            .find(|container| container.text("name") == name)
        {
            None => errors.forbidden(
                &path,
                format!("existing ephemeral containers {name:?} may not be removed\n"),
            ),
            Some(now) if !same(now, before) => {
                errors.forbidden(
                    &path,
                    format!("existing ephemeral containers {name:?} may not be changed\n"),
                );
            }
            Some(_) => {}
        }
    }
    errors
}

/// The stored object without the list of who owns its fields, which the pipeline keeps.
pub(super) fn unowned(old: &Value) -> Value {
    let mut object = old.clone();
    object.object("metadata").remove_field("managedFields");
    object
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pod::defaults;

    fn pod(containers: Value) -> Value {
        let mut pod = json!({"metadata": {"name": "web"}, "spec": {
            "containers": [{"name": "a", "image": "b"}], "ephemeralContainers": containers,
        }});
        defaults::of_pod(&mut pod);
        pod
    }

    #[test]
    fn containers_come_and_stay() {
        let container = |name: &str, image: &str| json!({"name": name, "image": image});
        let texts = |new: Value, old: Value| {
            validate(&pod(new), &pod(old))
                .into_vec()
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
        };
        let (one, two) = (container("one", "x"), container("two", "x"));
        assert_eq!(texts(json!([one, two]), json!([one])), Vec::<String>::new());
        assert_eq!(
            texts(json!([two]), json!([one])),
            [
                "spec.ephemeralContainers: Forbidden: existing ephemeral containers \"one\" may not be removed\n"
            ]
        );
        assert_eq!(
            texts(json!([container("one", "y")]), json!([one])),
            [
                "spec.ephemeralContainers: Forbidden: existing ephemeral containers \"one\" may not be changed\n"
            ]
        );
    }
}
