//! The store's disk fills up, and somebody makes room.

use serde_json::json;

use super::{MAPS, call, path};
use crate::harness::{Fleet, Result, eventually};

pub fn full_and_free_again() -> Result<()> {
    let fleet = Fleet::new()?;
    let machine = fleet.machine("alpha")?;
    let disk = path(&machine, "var/lib/keelson/store");
    machine.shell(&format!("mkdir -p {disk}; mount -t tmpfs -o size=1g none {disk}"))?;
    machine.up()?;
    let write = || call(&machine, "POST", MAPS, Some(json!({ "metadata": { "generateName": "note-" } })));
    machine.shell(&format!("mount -o remount,size=64m {disk}"))?;
    eventually("writes are refused", || match write() {
        Err(error) if error.to_string().contains("space exceeded") => Ok(()),
        other => Err(format!("{other:?}").into()),
    })?;
    machine.shell(&format!("mount -o remount,size=1g {disk}"))?;
    eventually("writes go on", write).map(drop)
}
