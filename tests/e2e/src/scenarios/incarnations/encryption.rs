//! No server gets into a cluster, or back into it, with other keys for Secrets than the cluster
//! has.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use keelson_harness::{Machine, Result};
use serde_json::json;

use crate::scenarios::machines::{on_machines, refused, until};
use crate::scenarios::operations::{MARKED, SECRETS, call, create_marked_secret, store_holds};

/// Writes an EncryptionConfiguration, and returns the flag that names it. Each key is a name, and
/// the byte of its secret.
fn configured(machine: &Machine, keys: &[(&str, u8)]) -> Result<String> {
    let keys: Vec<_> = keys
        .iter()
        .map(|(name, byte)| json!({ "name": name, "secret": BASE64_STANDARD.encode([*byte; 32]) }))
        .collect();
    let resources = json!([{ "resources": ["secrets"], "providers": [{ "secretbox": { "keys": keys } }, { "identity": {} }] }]);
    let configuration = json!({ "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources });
    let file = machine.cluster.root().join("encryption.json");
    std::fs::write(&file, configuration.to_string())?;
    Ok(format!(
        "--flag=apiserver=--encryption-provider-config={}",
        file.display()
    ))
}

pub fn at_join_and_start() -> Result<()> {
    on_machines(["alpha", "beta"], |_, [first, second]| {
        first.start(&format!("up {}", configured(first, &[("own", 1)])?))?;
        create_marked_secret(first, "earlier")?;
        let join = first.invitation("server")?;
        refused(second.start(&join), "no provider has the key");
        for (keys, why) in [
            (&[("own", 2)][..], "is another one"),
            (&[("new", 2), ("own", 1)], "could not read"),
        ] {
            refused(
                second.start(&format!("{join} {}", configured(second, keys)?)),
                why,
            );
        }
        until(1, "https://198.18.0.2:2479", || {
            first.keelson("store", &["member", "list"])
        })?;
        assert!(
            !first
                .keelson("store", &["member", "list"])?
                .contains(&second.address)
        );

        second.start(&format!(
            "{join} {}",
            configured(second, &[("own", 1), ("new", 2)])?
        ))?;
        // Its flags replace the earlier ones.
        refused(second.up(), "encrypts otherwise");
        create_marked_secret(second, "later")?;
        for (server, name) in [(&*first, "later"), (second, "earlier")] {
            assert_eq!(
                call(server, "GET", &format!("{SECRETS}/{name}"), None)?["data"]["password"],
                MARKED
            );
            assert!(!store_holds(server, MARKED)?);
        }
        Ok(())
    })
}
