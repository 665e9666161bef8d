//! Custom objects are selected by fields that each version has by itself, with a webhook between
//! the versions.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use keelson_harness::{Result, eventually};
use serde_json::{Value, json};

use super::collection::{Collection, merged, name_of};
use super::stage::{Spec, Stage};

pub const SPECS: &[Spec] = &[(
    "MUST list and watch custom resources matching the field selector",
    they_are_selected,
)];

const GROUP: &str = "selecting.example.com";
/// A version, a selector, and the objects that it selects.
const SELECTIONS: [(&str, &str, &[&str]); 4] = [
    ("v2", "?fieldSelector=pier=north", &["barge", "clipper"]),
    ("v2", "?fieldSelector=pier=north,berth=1", &["barge"]),
    ("v1", "?fieldSelector=place=north:1", &["barge"]),
    ("v1", "?fieldSelector=place=north:2", &["clipper"]),
];

fn they_are_selected(stage: &Stage) -> Result<()> {
    let definition = format!("moorings.{GROUP}");
    stage.put(
        "CustomResourceDefinition",
        &definition,
        define(serve_conversions(stage)?),
    )?;
    let of = |version| {
        Collection::new(
            &stage.kubectl.api,
            &format!("{GROUP}/{version}"),
            "Mooring",
            Some(&stage.name),
        )
    };
    let moor = |name: &str, fields: Value| {
        of("v2").create(&merged(fields, json!({ "metadata": { "name": name } })))
    };
    eventually("the webhook converts", || {
        moor("dinghy", json!({ "pier": "south" }))
    })?;

    let mut watches = Vec::new();
    for (version, query, selected) in SELECTIONS {
        watches.extend([
            (of(version).watch(query)?, selected),
            (of(version).inform(query)?, selected),
        ]);
    }
    moor("barge", json!({ "pier": "north", "berth": "1" }))?;
    moor("clipper", json!({ "pier": "north", "berth": "2" }))?;
    for (version, query, selected) in SELECTIONS {
        assert_eq!(of(version).names(query)?, selected, "{query}");
    }

    of("v2").delete("?fieldSelector=pier=north,berth=1")?;
    of("v2").update("clipper", |clipper| clipper["pier"] = "south".into())?;
    assert_eq!(of("v1").names("")?, ["clipper", "dinghy"]);
    for (version, query, _) in SELECTIONS {
        assert_eq!(of(version).names(query)?, [""; 0], "{query}");
    }
    for (mut watch, selected) in watches {
        for wanted in ["ADDED", "DELETED"]
            .into_iter()
            .flat_map(|change| selected.iter().map(move |&name| (change, name)))
        {
            watch.until(|change, object| {
                assert_eq!((change, name_of(object)), wanted);
                true
            })?;
        }
    }

    // While the webhook still runs.
    let definitions = stage.all("CustomResourceDefinition");
    definitions.delete(&definition)?;
    definitions.until_gone(&definition)
}

fn define(webhook: Value) -> Value {
    let version = |name: &str, fields: &[&str]| {
        let properties: Value = fields
            .iter()
            .map(|&field| (field, json!({ "type": "string" })))
            .collect();
        let selectable: Value = fields
            .iter()
            .map(|field| json!({ "jsonPath": format!(".{field}") }))
            .collect();
        let schema = json!({ "openAPIV3Schema": { "type": "object", "properties": properties } });
        let is_stored = name == "v1";
        json!({ "name": name, "served": true, "storage": is_stored, "schema": schema, "selectableFields": selectable })
    };
    let webhook = json!({ "clientConfig": webhook, "conversionReviewVersions": ["v1", "v1beta1"] });
    json!({ "spec": {
        "group": GROUP,
        "scope": "Namespaced",
        "names": { "plural": "moorings", "kind": "Mooring" },
        "versions": [version("v1", &["place"]), version("v2", &["pier", "berth"])],
        "conversion": { "strategy": "Webhook", "webhook": webhook },
    } })
}

/// Starts the webhook in a pod, on the interpreter of this machine. Returns how it is reached.
fn serve_conversions(stage: &Stage) -> Result<Value> {
    let identity = rcgen::generate_simple_self_signed([format!("converter.{}.svc", stage.name)])?;
    let both = identity.signing_key.serialize_pem() + &identity.cert.pem();
    stage.put(
        "Secret",
        "own",
        json!({ "stringData": { "convert.py": include_str!("convert.py"), "tls.pem": both } }),
    )?;

    let mut volumes = vec![json!({ "name": "own", "secret": { "secretName": "own" } })];
    volumes.extend(
        ["usr", "lib", "lib64"]
            .map(|name| json!({ "name": name, "hostPath": { "path": format!("/{name}") } })),
    );
    let mount = |name| json!({ "name": name, "mountPath": format!("/{name}"), "readOnly": true });
    let labels = json!({ "app": "converter" });
    let mut pod = stage.pod("exec /usr/bin/python3 /own/convert.py")?;
    pod["spec"]["containers"][0]["volumeMounts"] = ["own", "usr", "lib", "lib64"].map(mount).into();
    stage.start(
        "converter",
        merged(
            pod,
            json!({ "metadata": { "labels": labels }, "spec": { "volumes": volumes } }),
        ),
    )?;
    let spec = json!({ "selector": labels, "ports": [{ "port": 9443, "targetPort": 9444 }] });
    stage.put("Service", "converter", json!({ "spec": spec }))?;

    let service =
        json!({ "namespace": stage.name, "name": "converter", "path": "/convert", "port": 9443 });
    Ok(json!({ "caBundle": BASE64_STANDARD.encode(identity.cert.pem()), "service": service }))
}
