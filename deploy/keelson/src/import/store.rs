//! Hands the objects to the API server's binary, which checks them and writes them into the store.

use std::path::{Path, PathBuf};

use keelson_machine::cluster::{Cluster, Layout, binary};
use keelson_machine::{files, host, plan};
use keelson_terminal::Result;

use super::object::Object;
use super::old::run;
use super::report::Report;

/// The objects wait in this file from the old cluster's stop until they are stored. Its Secrets are
/// not encrypted.
fn file(layout: &Layout) -> PathBuf {
    layout.state().join("importing.jsonl")
}

fn lines(objects: &[Object]) -> Vec<u8> {
    let mut lines = Vec::new();
    for object in objects {
        serde_json::to_writer(&mut lines, object).expect("an object is always JSON");
        lines.push(b'\n');
    }
    lines
}

/// Reports the objects and fields that the API server cannot store.
pub fn check(binaries: &Path, objects: &[Object], report: &mut Report) -> Result<()> {
    let losses = run(
        binary(binaries, "apiserver"),
        ["check-import"],
        Some(&lines(objects)),
    )?;
    losses.lines().for_each(|loss| report.lose("objects", loss));
    Ok(())
}

pub fn keep(layout: &Layout, objects: &[Object]) -> Result<()> {
    files::write(&file(layout), &lines(objects), 0o600)
}

/// Writes the objects that [`keep`] has kept. The store must run.
pub fn load(layout: &Layout, cluster: &Cluster) -> Result<()> {
    let processes = plan::processes(cluster, layout, &host::facts());
    let server = plan::named(&processes, "apiserver")?[0];
    let arguments = server
        .arguments
        .iter()
        .map(String::as_str)
        .filter(|flag| !flag.starts_with("--trace-dir="));
    let objects = std::fs::read(file(layout))
        .map_err(|error| keelson_terminal::Error::file("read", &file(layout), error))?;
    run(
        &server.binary,
        arguments.chain(["--import"]),
        Some(&objects),
    )
    .map(drop)
}

pub fn discard(layout: &Layout) -> Result<()> {
    files::remove(&file(layout))
}
