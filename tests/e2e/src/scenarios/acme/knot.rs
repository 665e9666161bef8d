//! Debian's Knot DNS on loopback: authoritative for the test's zones, which it lets be updated with
//! a TSIG key.

use std::path::Path;

use keelson_harness::{Background, MACHINE, Result, eventually, run};

pub const TSIG_NAME: &str = "acme-key";
pub const TSIG_SECRET: &str = "dGhlIGtleSB3aXRoIHdoaWNoIHVwZGF0ZXMgYXJlIHNpZ25lZA==";
/// Only the names under `web.test` and `open.corp.test` lead to the node.
const ZONES: [&str; 3] = ["web.test", "corp.test", "cloud.test"];
/// The machine's route to this address says that it is unreachable.
const UNREACHABLE: &str = "192.0.2.80";

pub fn start(directory: &Path) -> Result<Background> {
    let route = run("ip", &["route", "add", "unreachable", UNREACHABLE], None)?;
    assert!(route.succeeded(), "{}", route.stderr);
    let path = directory.display();
    let mut configuration = format!(
        "server:\n  listen: 127.0.0.1@53\n  rundir: {path}\n  udp-workers: 1\n  tcp-workers: 1\n  background-workers: 1\n\
         database:\n  storage: {path}\n\
         key:\n  - id: {TSIG_NAME}\n    algorithm: hmac-sha256\n    secret: {TSIG_SECRET}\n\
         key:\n  - id: long-key\n    algorithm: hmac-sha512\n    secret: {TSIG_SECRET}\n\
         acl:\n  - id: updates\n    key: [{TSIG_NAME}, long-key]\n    action: update\n    update-type: TXT\n\
         template:\n  - id: default\n    storage: {path}\n    acl: updates\n\
         zone:\n"
    );
    for zone in ZONES {
        let hosts = match zone {
            "web.test" => format!("* A {MACHINE}\n"),
            "corp.test" => {
                format!("*.open A {MACHINE}\n*.closed A {UNREACHABLE}\nprivate A {UNREACHABLE}\n")
            }
            _ => String::new(),
        };
        let records =
            format!("$TTL 60\n@ SOA localhost. admin 1 60 60 60 60\n@ NS localhost.\n{hosts}");
        std::fs::write(directory.join(format!("{zone}.zone")), records)?;
        configuration += &format!("  - domain: {zone}\n");
    }
    let file = format!("{path}/knot.conf");
    std::fs::write(&file, configuration)?;
    let knot = Background::start("knotd", &["--config", &file])?;
    eventually("Knot has its zones", || {
        let serves = |zone: &&str| query(zone, "NS").is_ok_and(|found| found == "localhost.");
        if ZONES.iter().all(serves) {
            Ok(())
        } else {
            Err(knot.printed().into())
        }
    })?;
    Ok(knot)
}

pub fn query(name: &str, kind: &str) -> Result<String> {
    let output = run("dig", &["@127.0.0.1", "+short", "+tcp", name, kind], None)?;
    if output.succeeded() {
        Ok(output.stdout.trim().to_owned())
    } else {
        Err(output.stdout.into())
    }
}

/// `verb` is `add` or `delete`, and `content` has its quotes.
pub fn update(verb: &str, name: &str, content: &str) -> Result<()> {
    let key = format!("hmac-sha256:{TSIG_NAME}:{TSIG_SECRET}");
    let zone = ZONES
        .iter()
        .find(|zone| name.ends_with(*zone))
        .ok_or("no zone has the name")?;
    let script =
        format!("server 127.0.0.1\nzone {zone}\nupdate {verb} {name} 60 TXT {content}\nsend\n");
    let output = run("nsupdate", &["-y", &key], Some(&script))?;
    if output.succeeded() {
        Ok(())
    } else {
        Err(output.stderr.into())
    }
}
