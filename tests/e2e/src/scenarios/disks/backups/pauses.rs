//! A pod that a backup interrupts goes on, whatever hangs or dies meanwhile.

use keelson_harness::{Background, Machine, Result, eventually};
use serde_json::json;

use super::super::{Site, get, in_pod, prepare, start, warnings};
use super::{
    add_hooks, agent, assert_fails, assert_says, begin_backup, counting_pod, directory,
    find_copier, keelson, start_counting,
};

pub fn always_end() -> Result<()> {
    let site = Site::new()?;
    let server = site.fleet.machine("server")?;
    start(&server, "up")?;
    prepare(&server)?;
    // A large file that changes makes the pause long enough to be caught.
    let mut pod = counting_pod(
        &site.push("1")?,
        "httpd -h /settings; head -c 100000000 /dev/zero >/data/count",
    );
    pod["spec"]["containers"][0]["readinessProbe"] = json!({ "httpGet": { "path": "/word", "port": 80 }, "periodSeconds": 1, "timeoutSeconds": 8 });
    start_counting(&server, &pod, "node-1")?;
    let uid = get(&server, "pods/db")?["metadata"]["uid"].take();
    let states = server.shell(&format!(
        "find /sys/fs/cgroup -path '*/pod'{uid}/freezer.state -o -path '*/pod'{uid}/cgroup.events || true"
    ))?;
    let is_frozen = format!("grep -qxE 'FROZEN|frozen 1' {}", states.replace('\n', " "));
    let resumes = || {
        eventually("the pod is resumed", || {
            server.shell(&format!("if {is_frozen}; then exit 1; fi"))
        })
    };

    // The agent ends the pause of a copier that hangs.
    let (backup, copier) = caught_in_pause(&site, &server, &is_frozen, "11s")?;
    resumes()?;
    server.shell(&format!("kill -CONT {copier}"))?;
    backup.until("aved")?;
    let failed = Vec::from_iter(
        warnings(&server)?
            .into_iter()
            .filter(|it| it.starts_with("Unhealthy") && !it.contains("refused")),
    );
    assert_eq!(failed, [""; 0]);

    // The copier ends it without the agent.
    let (backup, copier) = caught_in_pause(&site, &server, &is_frozen, "1h")?;
    server.suspend("nodeagent")?;
    server.shell(&format!("kill -CONT {copier}"))?;
    resumes()?;
    server.resume()?;
    backup.until("aved")?;

    // The command dies, and then the next one together with the agent and the copier.
    drop(caught_in_pause(&site, &server, &is_frozen, "1h")?);
    resumes()?;
    let (backup, copier) = caught_in_pause(&site, &server, &is_frozen, "1h")?;
    server.shell(&format!(
        "kill -KILL {} {copier} {}",
        agent(&server)?,
        backup.pid()
    ))?;
    resumes()?;
    eventually("the agent is back", || {
        in_pod(&server, "db", ": >/data/count")
    })?;
    assert_eq!(
        get(&server, "pods/db")?["status"]["containerStatuses"][0]["restartCount"],
        0
    );
    hooks_run(&site, &server)?;

    // If no further agent starts, `down` ends the pause.
    for state in states
        .lines()
        .filter(|state| state.ends_with("freezer.state"))
    {
        server.shell(&format!("echo FROZEN >{state}"))?;
    }
    keelson(&site, &server, "down").map(drop)
}

/// Returns a backup and its copier, which is stopped while the pod is frozen.
fn caught_in_pause(
    site: &Site,
    server: &Machine,
    is_frozen: &str,
    max_pause: &str,
) -> Result<(Background, String)> {
    eventually("a copier is caught in its pause", || {
        let find = find_copier(server)?;
        server.shell(&format!("if {find}; then exit 1; fi"))?;
        let backup = begin_backup(site, server, &format!("--max-pause={max_pause}"))?;
        let runs = format!("test -e /proc/{}/exe", backup.pid());
        let copier = server.shell(&format!(
            "until copier=$({find}); do {runs}; done; until {is_frozen}; do {runs}; done; kill -STOP $copier; {is_frozen}; echo $copier"
        ))?;
        Ok((backup, copier.trim().to_owned()))
    })
}

fn hooks_run(site: &Site, server: &Machine) -> Result<()> {
    let annotations = json!({
        "pre.hook.backup.velero.io/command": r#"["sh", "-c", "echo dump >/data/dump; . /data/then"]"#,
        "pre.hook.backup.velero.io/timeout": "10m",
        "post.hook.backup.keelson.dev/command": r#"["rm", "-f", "/data/dump"]"#,
    });
    let data = directory(server, "db")?;
    let dump = |test: &str| server.shell(&format!("test {test} {data}/dump"));
    in_pod(server, "db", "touch /data/then")?;
    add_hooks(server, "db", annotations)?;
    keelson(
        site,
        server,
        "backup $SAFE/live --volumes --max-pause=0 --unencrypted",
    )?;
    assert_says(
        &keelson(
            site,
            server,
            "restore $SAFE/live --claim=default/db --to=$SAFE/out",
        )?,
        "not of one instant",
    );
    assert_says(
        &keelson(
            site,
            server,
            "backup $SAFE/hooked --volumes --max-pause=5m --unencrypted",
        )?,
        "with a pause",
    );
    dump("! -e")?;
    assert_says(
        &keelson(
            site,
            server,
            "restore $SAFE/hooked --claim=default/db --to=$SAFE/files --path=dump",
        )?,
        "Restored",
    );

    in_pod(server, "db", "echo exit 3 >/data/then")?;
    assert_fails(
        keelson(site, server, "backup $SAFE/failed --volumes --unencrypted"),
        "the pre hook of pod db failed: exit code 3",
    );
    dump("! -e")?;
    assert_fails(
        keelson(
            site,
            server,
            "restore $SAFE/failed --claim=default/db --as=x",
        ),
        "--allow-partial",
    );

    in_pod(server, "db", "echo sleep 600 >/data/then")?;
    let backup = begin_backup(site, server, "--max-pause=5m")?;
    eventually("the pre hook runs", || dump("-e"))?;
    server.shell(&format!(
        "kill -STOP {}; kill -KILL {}",
        backup.pid(),
        agent(server)?
    ))?;
    eventually("the next agent runs the post hook", || dump("! -e"))?;
    server.shell(&format!(
        "rm {data}/then; touch {data}/then; kill -CONT {}",
        backup.pid()
    ))?;
    backup.until("to copy again")?;
    backup.until("of one instant").map(drop)
}
