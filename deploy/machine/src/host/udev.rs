//! Keeps udev from examining block volumes.
//!
//! A tenant writes every byte of one. udev would give the machine the labels and UUIDs that it
//! finds there, and have LVM and mdadm assemble what they describe, which also keeps the loop
//! device busy for good.

use std::path::{Path, PathBuf};
use std::process::Command;

use keelson_terminal::{Error, Result};
use keelson_volumes::storage::sized::DIRECTORY;

use crate::files;

const UDEV: &str = "/run/udev";

/// Each cluster of a machine has a file, so that a purge of one leaves the others covered. The
/// number puts it before the stock rules.
fn rule_file(slot: u8) -> PathBuf {
    Path::new(UDEV).join(format!("rules.d/10-keelson-{slot}.rules"))
}

/// Installs the rule until the next reboot. Does nothing on a machine without udev.
pub fn hide_block_volumes(slot: u8) -> Result<()> {
    let file = rule_file(slot);
    if !Path::new(UDEV).join("control").exists() || file.exists() {
        return Ok(());
    }
    // The first flag stops systemd's own rules, the second those of LVM, mdadm and bcache, and the
    // third a desktop's automounter.
    let rule = format!(
        "SUBSYSTEM==\"block\", KERNEL==\"loop*\", ATTR{{loop/backing_file}}==\"*/{DIRECTORY}/*/block*\", \
         ENV{{UDEV_DISABLE_PERSISTENT_STORAGE_RULES_FLAG}}=\"1\", ENV{{DM_UDEV_DISABLE_OTHER_RULES_FLAG}}=\"1\", \
         ENV{{UDISKS_IGNORE}}=\"1\"\n"
    );
    files::write_volatile(&file, rule.as_bytes(), 0o644)?;
    // Without a reload, udev checks for new rules at most every three seconds.
    let reloaded = Command::new("udevadm")
        .args(["control", "--reload", "--timeout=10"])
        .output();
    reloaded
        .map(drop)
        .map_err(|error| Error::tried("run udevadm", error))
}

pub fn remove_rule(slot: u8) -> Result<()> {
    files::remove(&rule_file(slot))
}
