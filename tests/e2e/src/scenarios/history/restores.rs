//! The history outlives restores of backups that lack its later keys, and damage to its files.
//! Rights that a restore brings back do not reach into the time of a later tenant.

use std::fs;

use keelson_harness::{Fleet, Machine, Result, eventually};
use serde_json::json;

use crate::scenarios::operations::call;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const KEYS: &str = "/api/v1/namespaces/kube-system/secrets/keelson-history";

/// Gives the history a new key, and then something to record with it.
fn write_with_a_new_key(machine: &Machine, name: &str) -> Result<()> {
    let keys = || Result::Ok(call(machine, "GET", KEYS, None)?["data"].take());
    let before = eventually("the history has keys", keys)?;
    machine.keelson("keys", &["rotate", "encryption"])?;
    eventually("the history has a new key", || {
        if keys()? == before {
            Err("not yet".into())
        } else {
            Ok(())
        }
    })?;
    let map = json!({ "metadata": { "name": name }, "data": { "value": format!("of-{name}") } });
    call(machine, "POST", MAPS, Some(map))?;
    until_known(machine, name)
}

fn until_known(machine: &Machine, name: &str) -> Result<()> {
    eventually("the history has the value", || {
        let shown = machine.keelson("history", &[&format!("configmap/{name}")])?;
        if shown.contains(&format!("of-{name}")) {
            Ok(())
        } else {
            Err(shown.into())
        }
    })
}

/// Creates the namespace `shop` for this user, with a Secret.
fn move_in(machine: &Machine, user: &str) -> Result<()> {
    let namespace = json!({ "metadata": { "name": "shop" } });
    eventually("the name is free", || {
        call(
            machine,
            "POST",
            "/api/v1/namespaces",
            Some(namespace.clone()),
        )
    })?;
    let binding = json!({ "metadata": { "name": "team" }, "subjects": [{ "kind": "User", "name": user }],
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "admin" } });
    call(
        machine,
        "POST",
        "/apis/rbac.authorization.k8s.io/v1/namespaces/shop/rolebindings",
        Some(binding),
    )?;
    let secret =
        json!({ "metadata": { "name": "db" }, "stringData": { "password": format!("of-{user}") } });
    call(
        machine,
        "POST",
        "/api/v1/namespaces/shop/secrets",
        Some(secret),
    )
    .map(drop)
}

fn each_sees_their_own(machine: &Machine) -> Result<()> {
    for what in ["secret/db", "secrets"] {
        let shown = |more: &[&str]| {
            machine.keelson(
                "history",
                &[&[what, "-n", "shop", "--show-secrets"], more].concat(),
            )
        };
        assert!(
            shown(&[])?.contains("of-later"),
            "an administrator sees all"
        );
        let own = shown(&["--as=earlier"])?;
        assert!(
            own.contains("of-earlier")
                && own.contains("after-the-backup")
                && !own.contains("of-later"),
            "{own}"
        );
    }
    Ok(())
}

fn restore(machine: &Machine, backup: &str) -> Result<()> {
    machine.keelson("down", &[])?;
    fs::remove_dir_all(machine.cluster.configuration())?;
    machine.keelson("restore", &[backup]).map(drop)
}

pub fn after_restores_and_damage() -> Result<()> {
    let fleet = Fleet::new()?;
    let (machine, second) = (fleet.machine("alpha")?, fleet.machine("beta")?);
    let backup = machine
        .cluster
        .root()
        .join("early.backup")
        .display()
        .to_string();
    machine.up()?;
    write_with_a_new_key(&machine, "first")?;
    move_in(&machine, "earlier")?;
    machine.keelson("backup", &[&backup, "--no-volumes", "--unencrypted"])?;
    let change = json!({ "stringData": { "password": "after-the-backup" } });
    call(
        &machine,
        "PATCH",
        "/api/v1/namespaces/shop/secrets/db",
        Some(change),
    )?;
    call(&machine, "DELETE", "/api/v1/namespaces/shop", None)?;
    move_in(&machine, "later")?;
    for name in ["second", "third"] {
        write_with_a_new_key(&machine, name)?;
        restore(&machine, &backup)?;
    }
    second.join(&machine, "server")?;
    for (server, name) in [&machine, &second]
        .into_iter()
        .flat_map(|it| ["first", "second", "third"].map(|name| (it, name)))
    {
        until_known(server, name)?;
    }
    [&machine, &second]
        .into_iter()
        .try_for_each(each_sees_their_own)?;

    // Under the running server, which then gets the file from the other one.
    let directory = machine.cluster.root().join("var/lib/keelson/history");
    let oldest = fs::read_dir(directory)?.flatten().map(|entry| entry.path());
    let oldest = oldest
        .filter(|path| path.extension().is_some_and(|it| it == "history"))
        .min()
        .ok_or("no file")?;
    let mut bytes = fs::read(&oldest)?;
    bytes.iter_mut().skip(200).for_each(|byte| *byte ^= 1);
    fs::write(&oldest, bytes)?;
    until_known(&machine, "second")?;
    let log = fs::read_to_string(machine.cluster.root().join("var/log/keelson/apiserver.log"))?;
    assert!(
        log.contains("damaged") && log.contains("copied a part of the history"),
        "{log}"
    );
    Ok(())
}
