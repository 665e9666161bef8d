//! Marked values are planted in Secrets, and in the objects of another tenant and another node.
//! Then every route and command is driven with good and bad input, and responses, logs, events, a
//! support archive and the cluster's files are searched for the marks.
//!
//! It has a cluster of its own, for its audit policy and because it reads all files.

mod copies;
mod readers;
mod search;
mod secrets;

use std::io::Read;

use keelson_harness::{Api, Network, Result, Scenario, Shape};
use search::Mark;

use super::{World, life_cycle};

pub const SCENARIO: Scenario<World> = Scenario::apart("marked-values", run);

/// The marker in the Secrets of the namespace `ours`.
const SECRET: Mark = Mark("Vq7SecretMark4Kx9Zp");
/// The marker in the objects of the namespace `theirs`. It can be part of an image name.
const FOREIGN: Mark = Mark("w3foreignmark8j5y");

/// A user, and a group.
type Sender = (&'static str, &'static str);
/// They have the roles `admin` and `view` in `ours`.
const OWNER: Sender = ("owner", "system:authenticated");
const VIEWER: Sender = ("viewer", "system:authenticated");
const NODE: Sender = ("system:node:elsewhere", "system:nodes");
const ADMIN: Sender = ("admin", "system:masters");

/// The bodies of requests in the namespace `audited` are recorded.
const POLICY: &str =
    "{apiVersion: audit.k8s.io/v1, kind: Policy, omitStages: [RequestReceived], rules: [
  {level: RequestResponse, users: [kubernetes-admin], namespaces: [audited]},
  {level: RequestResponse, verbs: [get, list], resources: [{resources: [secrets]}]},
  {level: Metadata}]}";

fn run() -> Result<()> {
    let mut world = World::of(Shape {
        nodes: 1,
        members: 1,
        network: Network::Namespaces,
    })?;
    let policy = world.cluster.root().join("audit-policy.yaml");
    std::fs::write(&policy, POLICY)?;
    world.own_flags.push(format!(
        "apiserver=--audit-policy-file={}",
        policy.display()
    ));
    world
        .own_flags
        .extend(["apiserver", "nodeagent"].map(|component| format!("{component}=--v=4")));
    life_cycle::up(&mut world)?;
    readers::plant(&world)?;
    secrets::plant(&world)?;
    secrets::send_bad_ones(&world)?;
    secrets::until_all_have_failed(&world)?;
    readers::drive(&world)?;
    copies::are_forgotten(&world)?;
    search::everywhere(&world)?;
    life_cycle::purge(&mut world)
}

/// The code, the warnings and the body of a response. `body` is a media type below `application/`,
/// and a text.
fn send(
    api: &Api,
    (user, group): Sender,
    method: &str,
    path: &str,
    body: (&str, &str),
) -> Result<String> {
    let media_type = format!("application/{}", body.0);
    let headers = [
        ("Impersonate-User", user),
        ("Impersonate-Group", group),
        ("Content-Type", &media_type),
    ];
    let (head, mut rest) = api.begin(method, path, &headers, body.1.as_bytes())?;
    let mut bytes = Vec::new();
    rest.read_to_end(&mut bytes)?;
    Ok(format!(
        "{} {} {}",
        head.code,
        head.header("warning").unwrap_or_default(),
        String::from_utf8_lossy(&bytes)
    ))
}

fn get(api: &Api, sender: Sender, path: &str) -> Result<String> {
    send(api, sender, "GET", path, ("json", ""))
}
