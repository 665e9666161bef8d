//! The API objects that a pod names. The node authorizer and admission share this one list, so that
//! a field which gives access to a Secret cannot be known to one and not to the other.

use std::borrow::Cow;

use keelson_objects::meta;
use serde_json::Value;

use crate::fields::Fields;

pub const CONTAINER_LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

pub struct Reference<'a> {
    pub name: &'a str,
    pub origin: Origin<'a>,
}

/// Where in the pod's spec a reference is.
#[derive(Clone, Copy)]
pub enum Origin<'a> {
    /// With its index in `imagePullSecrets`.
    ImagePull(usize),
    Volume,
    /// `list` is one of [`CONTAINER_LISTS`]. Without a variable it is `envFrom`.
    Environment {
        list: &'static str,
        container: &'a str,
        variable: Option<&'a str>,
    },
}

pub fn secrets(spec: &Value) -> Vec<Reference<'_>> {
    let mut found = Vec::new();
    for volume in spec.items("volumes") {
        // Other types of volumes name the Secret that opens them in one of these three ways.
        for source in volume
            .as_object()
            .into_iter()
            .flat_map(|volume| volume.values())
        {
            add(&mut found, source.text("secretName"), Origin::Volume);
            add(
                &mut found,
                source.sub("secretRef").text("name"),
                Origin::Volume,
            );
            add(
                &mut found,
                source.sub("nodePublishSecretRef").text("name"),
                Origin::Volume,
            );
        }
        add_projected(&mut found, volume, "secret");
    }
    add_environment(&mut found, spec, "secretKeyRef", "secretRef");
    for (index, secret) in spec.items("imagePullSecrets").iter().enumerate() {
        add(&mut found, secret.text("name"), Origin::ImagePull(index));
    }
    found
}

pub fn config_maps(spec: &Value) -> Vec<Reference<'_>> {
    let mut found = Vec::new();
    for volume in spec.items("volumes") {
        add(
            &mut found,
            volume.sub("configMap").text("name"),
            Origin::Volume,
        );
        add_projected(&mut found, volume, "configMap");
    }
    add_environment(&mut found, spec, "configMapKeyRef", "configMapRef");
    found
}

/// The name of the PersistentVolumeClaim behind one of the pod's volumes.
pub fn claim<'a>(pod: &Value, volume: &'a Value) -> Option<Cow<'a, str>> {
    if volume.present("ephemeral") {
        return Some(format!("{}-{}", meta::name(pod), volume.text("name")).into());
    }
    volume
        .at(&["persistentVolumeClaim", "claimName"])
        .as_str()
        .map(Cow::Borrowed)
}

fn add<'a>(found: &mut Vec<Reference<'a>>, name: &'a str, origin: Origin<'a>) {
    if !name.is_empty() {
        found.push(Reference { name, origin });
    }
}

fn add_projected<'a>(found: &mut Vec<Reference<'a>>, volume: &'a Value, field: &str) {
    for source in volume.sub("projected").items("sources") {
        add(found, source.sub(field).text("name"), Origin::Volume);
    }
}

fn add_environment<'a>(
    found: &mut Vec<Reference<'a>>,
    spec: &'a Value,
    of_one_key: &str,
    of_all_keys: &str,
) {
    for list in CONTAINER_LISTS {
        for container in spec.items(list) {
            let origin = |variable| Origin::Environment {
                list,
                container: container.text("name"),
                variable,
            };
            for variable in container.items("env") {
                let name = variable.sub("valueFrom").sub(of_one_key).text("name");
                add(found, name, origin(Some(variable.text("name"))));
            }
            for source in container.items("envFrom") {
                add(found, source.sub(of_all_keys).text("name"), origin(None));
            }
        }
    }
}
