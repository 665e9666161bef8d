//! Secrets are encrypted at rest, and keys are rotated.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keelson_harness::{Fleet, Machine, Result, Scenario, eventually, program};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::scenarios::World;
use crate::scenarios::machines::until;
use crate::scenarios::operations::local_backups::{local_backups, local_backups_hold};
use crate::scenarios::operations::upgrades::{has_oldest_data, lay_oldest_data};
use crate::scenarios::operations::{
    MARKED, SECRETS, assert_refused, call, create_marked_secret, store_holds,
};

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::apart(
    "sharing-keys",
    turned_on_and_rotated_on_two_servers,
)];

const PACE: Duration = Duration::from_millis(100);

fn token(server: &Machine) -> Result<Value> {
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
    Ok(call(server, "POST", path, Some(json!({ "spec": {} })))?["status"]["token"].take())
}

fn accepts(server: &Machine, token: &Value) -> Result<bool> {
    let review = json!({ "spec": { "token": token } });
    let review = call(
        server,
        "POST",
        "/apis/authentication.k8s.io/v1/tokenreviews",
        Some(review),
    )?;
    Ok(review["status"]["authenticated"] == true)
}

/// What one server writes and signs, the other reads and accepts at once. Returns how many Secrets
/// were written.
fn cross_requests(servers: [&Machine; 2], is_done: &AtomicBool) -> Result<usize> {
    let mut written = 0;
    while !is_done.load(Ordering::Relaxed) {
        let (one, other, name) = (
            servers[written % 2],
            servers[(written + 1) % 2],
            format!("written-{written}"),
        );
        create_marked_secret(one, &name)?;
        call(other, "GET", &format!("{SECRETS}/{name}"), None)?;
        if !accepts(other, &token(one)?)? {
            return Err(format!("{} rejects a token of {}", other.name, one.name).into());
        }
        written += 1;
        std::thread::sleep(PACE);
    }
    Ok(written)
}

/// Kills a rotation while it waits for the other server, whose supervisor is stopped.
fn cut_a_rotation_short(here: &Machine, other: &Machine) -> Result<()> {
    let supervisor = Pid::from_raw(other.cluster.pid_of("supervisor")?);
    let (keelson, root) = (program("keelson")?, here.cluster.root().display());
    kill(supervisor, Signal::SIGSTOP)?;
    let killed = here.shell(&format!(
        "'{}' keys rotate encryption --root={root} & \
         until grep -q '\"added\"' {root}/etc/keelson/pki/keyring.json; do kill -0 $!; sleep 0.1; done; kill -9 $!",
        keelson.display()
    ));
    kill(supervisor, Signal::SIGCONT)?;
    killed.map(drop)
}

fn change_all_keys(first: &Machine, second: &Machine) -> Result<()> {
    let demand = |holds: bool, what: &str| {
        if holds {
            Result::Ok(())
        } else {
            Err(what.into())
        }
    };
    let is_gone = |words: &str| {
        let holds =
            |server| Result::Ok(store_holds(server, words)? || local_backups_hold(server, words)?);
        Result::Ok(!holds(first)? && !holds(second)? && !local_backups(first)?.is_empty())
    };
    second.keelson("keys", &["encrypt"])?;
    demand(is_gone(MARKED)?, "no plain copy is left")?;

    let state = first.keelson("keys", &[])?;
    let old_key = state
        .lines()
        .find_map(|line| line.split_once("on, with the key "))
        .ok_or(state.clone())?
        .1;
    demand(store_holds(second, old_key)?, "values name their key")?;
    cut_a_rotation_short(first, second)?;
    demand(
        first.keelson("keys", &[])?.contains("unfinished"),
        "an unfinished rotation is shown",
    )?;
    second.keelson("keys", &["rotate", "encryption"])?;
    demand(is_gone(old_key)?, "nothing is left under the old key")?;

    first.keelson("keys", &["rotate", "signing"]).map(drop)
}

fn turned_on_and_rotated_on_two_servers() -> Result<()> {
    let fleet = Fleet::new()?;
    let (first, second) = (fleet.machine("alpha")?, fleet.machine("beta")?);
    lay_oldest_data(&first)?;
    // The cluster encrypts nothing by itself while the way back leads to binaries that could not
    // decrypt it.
    let previous = first
        .cluster
        .root()
        .join("var/lib/keelson/programs/previous")
        .display()
        .to_string();
    first.shell(&format!("mkdir -p {previous}; touch {previous}/formats"))?;
    first.up()?;
    for name in ["kept", "deleted"] {
        create_marked_secret(&first, name)?;
    }
    call(&first, "DELETE", &format!("{SECRETS}/deleted"), None)?;
    second.join(&first, "server")?;
    until(1, "needs that for a week", || {
        Ok(first
            .keelson("status", &[])
            .unwrap_or_else(|error| error.to_string()))
    })?;
    assert!(store_holds(&first, MARKED)? && store_holds(&second, MARKED)?);
    eventually(
        "a server that joins takes local backups",
        || match local_backups_hold(&second, MARKED)? {
            true => Ok(()),
            false => Err("not yet".into()),
        },
    )?;
    assert_refused(
        first.keelson("keys", &["rotate", "encryption"]),
        "keelson keys encrypt",
    );
    let old_token = eventually("the default account exists", || token(&first))?;
    let api_servers = || {
        Result::Ok([
            first.cluster.pid_of("apiserver")?,
            second.cluster.pid_of("apiserver")?,
        ])
    };
    let before = api_servers()?;

    let is_done = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let requests = scope.spawn(|| cross_requests([&first, &second], &is_done));
        let changed = change_all_keys(&first, &second);
        is_done.store(true, Ordering::Relaxed);
        changed.and(requests.join().expect("no request panics"))
    })?;
    assert_eq!(api_servers()?, before, "no API server was restarted");
    let state = second.keelson("keys", &[])?;
    // Beside those that were written: `kept`, and the keys of the history.
    assert!(
        state.contains(&format!(
            "  {} Secret(s): k8s:enc:secretbox:v1:",
            written + 2
        )),
        "{state}"
    );

    assert!(accepts(&first, &old_token)? && accepts(&second, &old_token)?);
    assert_refused(second.keelson("keys", &["retire"]), "--now");
    second.keelson("keys", &["retire", "--now"])?;
    assert!(
        !accepts(&first, &old_token)?
            && !accepts(&second, &old_token)?
            && accepts(&first, &token(&second)?)?
    );
    has_oldest_data(&second)?;
    a_lone_survivor_saves_only_when_told_to(&first, &second)
}

fn a_lone_survivor_saves_only_when_told_to(survivor: &Machine, lost: &Machine) -> Result<()> {
    lost.suspend("raftstore")?;
    let file = survivor
        .cluster
        .root()
        .join("survivor.backup")
        .display()
        .to_string();
    assert_refused(
        survivor.keelson("backup", &[&file, "--unencrypted"]),
        "--allow-stale",
    );
    assert!(
        survivor
            .keelson("backup", &[&file, "--allow-stale", "--unencrypted"])?
            .contains("may lack acknowledged writes")
    );
    assert_refused(
        survivor.keelson("backup", &["verify", &file]),
        "is whole, but it may be stale",
    );
    lost.resume()
}
