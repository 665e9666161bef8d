//! Damaged files: a member has all its data, or gets it from the others, or refuses to start and
//! names the file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use keelson_grpc::etcdserverpb as etcd;
use keelson_grpc::etcdserverpb::cluster_client::ClusterClient;
use keelson_grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_grpc::raft::StateHead;
use keelson_grpc::repair::ReplaceRequest;
use keelson_grpc::repair::repair_client::RepairClient;
use keelson_wait::eventually;
use prost::Message as _;
use raftstore::disk::{Batch, DataDirectory, Storage as _};
use raftstore::mvcc::{Key, state_records};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::harness::{Cluster, Member, own_port, prefix, put};

const KEYS: usize = 300;

fn value(number: usize) -> Vec<u8> {
    vec![number as u8; 3_000]
}

/// With a log that no longer begins at its first entry, so that no state can be built from it.
async fn filled(members: usize) -> Cluster {
    let mut cluster = Cluster::new(members);
    let metrics = |index: usize| {
        std::net::SocketAddr::from((crate::harness::own_loopback(), 9_000 + index as u16))
    };
    for (index, member) in cluster.members.iter_mut().enumerate() {
        member
            .flags
            .extend(["--snapshot-count=50", "--snapshot-catchup-entries=20"].map(str::to_owned));
        member
            .flags
            .push(format!("--listen-metrics-urls=http://{}", metrics(index)));
        member.start();
    }
    cluster.ready().await;
    let mut kv = cluster.members[0].kv().await;
    let stored = |number: usize| {
        let kv = &kv;
        eventually("a put", async move || {
            kv.clone()
                .put(put(&format!("/k{number:03}"), value(number)))
                .await
                .is_ok()
        })
    };
    futures::future::join_all((0..KEYS).map(stored)).await;
    for index in 0..members {
        eventually("the log is purged", async || {
            Member::metric(metrics(index), "keelson_raftstore_log_purged").await > Some(0.0)
        })
        .await;
    }
    kv.put(put("last", "acknowledged")).await.expect("put");
    cluster
}

async fn assert_whole(member: &Member) {
    let kv = member.kv().await;
    eventually("a read", async || {
        kv.clone().range(prefix("last")).await.is_ok()
    })
    .await;
    let found = kv
        .clone()
        .range(prefix("/k"))
        .await
        .expect("read")
        .into_inner()
        .kvs;
    assert!(
        found
            .iter()
            .map(|pair| pair.value.to_vec())
            .eq((0..KEYS).map(value)),
        "{} keys",
        found.len()
    );
    assert_eq!(
        kv.clone()
            .range(prefix("last"))
            .await
            .expect("read")
            .into_inner()
            .count,
        1
    );
}

/// The IDs of the voters, by name.
async fn voters(member: &Member) -> BTreeMap<String, u64> {
    let listed = ClusterClient::new(member.channel().await)
        .member_list(etcd::MemberListRequest::default())
        .await;
    let members = listed
        .map(|listed| listed.into_inner().members)
        .unwrap_or_default();
    members
        .into_iter()
        .filter(|member| !member.is_learner)
        .map(|member| (member.name, member.id))
        .collect()
}

async fn repaired(member: &Member) {
    eventually("the repair", async || {
        member.log().contains("this member has repaired itself")
    })
    .await;
    assert_whole(member).await;
    member.clear_log();
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory)
        .expect("listed")
        .flatten()
        .map(|entry| entry.path());
    let mut all: Vec<_> = entries
        .flat_map(|path| {
            if path.is_dir() {
                files(&path)
            } else {
                vec![path]
            }
        })
        .collect();
    all.sort();
    all
}

/// Without the member's record, which is no part of its data.
fn contents(member: &Member) -> BTreeMap<PathBuf, Vec<u8>> {
    let data = files(&member.data_dir)
        .into_iter()
        .filter(|file| !file.ends_with("record.json"));
    data.map(|file| (file.clone(), std::fs::read(file).expect("read")))
        .collect()
}

/// From its next start on, reads of its last file with this ending fail with EIO. `when` counts
/// them, as strace does.
fn fail_reads(member: &mut Member, ending: &str, when: &str) {
    let file = files(&member.data_dir)
        .into_iter()
        .rfind(|file| file.to_string_lossy().ends_with(ending));
    let (file, inject) = (
        file.expect("there is one"),
        format!("--inject=read,pread64:error=EIO:when={when}"),
    );
    let words = [
        "strace",
        "-f",
        "--seccomp-bpf",
        "--trace=read,pread64",
        &inject,
        "-P",
        &file.to_string_lossy(),
    ];
    member.wrapper = words.map(str::to_owned).into();
}

fn copy(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    assert!(
        Command::new("cp")
            .arg("-a")
            .args([from, to])
            .status()
            .expect("cp runs")
            .success()
    );
}

fn empty_the_file(member: &Member, ending: &str) {
    let file = files(&member.data_dir)
        .into_iter()
        .rfind(|file| file.to_string_lossy().ends_with(ending));
    std::fs::write(file.expect("there is one"), "").expect("emptied");
}

/// As a release without digests left a state that sled had damaged: a record is gone, and nothing
/// in the state tells.
fn lose_a_key_unnoticed(member: &Member) {
    let directory = DataDirectory::take(&member.data_dir)
        .expect("read")
        .expect("a member's");
    let state = directory.open_state(1 << 20).expect("the state");
    let (lost, _) = state_records(&state, 100, 100)
        .next()
        .expect("a record")
        .expect("read");
    let head = StateHead::decode(
        state
            .get(&Key::Head.encode())
            .expect("read")
            .expect("a head"),
    )
    .expect("decoded");
    let mut batch = Batch::default();
    batch.remove(lost.to_vec());
    batch.put(Key::Head.encode(), head.encode_to_vec());
    state
        .write(batch)
        .and_then(|()| state.sync())
        .expect("written");
}

/// `DAMAGE_SEEDS` asks for more.
#[tokio::test(flavor = "multi_thread")]
async fn the_only_member_has_everything_or_names_the_damaged_file() {
    let mut cluster = filled(1).await;
    let good = ["killed", "stopped"].map(|name| cluster.directory.path().join(name));
    let member = &mut cluster.members[0];
    member.kill();
    copy(&member.data_dir, &good[0]);
    member.start();
    member.channel().await;
    assert!(member.stop());
    copy(&member.data_dir, &good[1]);
    let seeds = std::env::var("DAMAGE_SEEDS").map_or(60, |seeds| seeds.parse().expect("a number"));
    let mut refused = 0;
    for seed in 0..seeds {
        let mut random = StdRng::seed_from_u64(seed);
        copy(&good[random.random_range(0..2)], &member.data_dir);
        member.clear_log();
        let mut all = files(&member.data_dir);
        // Most of the data is there.
        all.extend(
            all.clone()
                .into_iter()
                .filter(|file| file.ends_with("db"))
                .cycle()
                .take(4),
        );
        let file = &all[random.random_range(0..all.len())];
        let mut bytes = std::fs::read(file).expect("read");
        let at = random.random_range(0..=bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0));
        let how = random.random_range(0..8);
        match how {
            0..4 => bytes[at] ^= 1 << random.random_range(0..8),
            4 | 5 => bytes
                .iter_mut()
                .skip(at / 512 * 512)
                .take(4_096)
                .for_each(|byte| *byte = 0),
            _ => bytes.truncate(at),
        }
        if how == 7 {
            std::fs::remove_file(file)
        } else {
            std::fs::write(file, bytes)
        }
        .expect("damaged");
        println!("seed {seed}: damage {how} to {file:?} at {at}");
        let found = contents(member);
        member.start();
        if member.serves().await {
            assert_whole(member).await;
        } else {
            let (log, directory) = (
                member.log(),
                file.parent().expect("a directory").to_string_lossy(),
            );
            let last = log.lines().last().unwrap_or_default();
            assert!(
                last.contains(&*directory) && last.contains("backup"),
                "{log}"
            );
            assert!(
                contents(member) == found,
                "a start that failed has changed the data"
            );
            refused += 1;
        }
        member.kill();
    }
    assert!(refused > seeds / 5, "{refused} were refused");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_fails_at_the_start_destroys_nothing() {
    let mut cluster = filled(1).await;
    let member = &mut cluster.members[0];
    for ending in ["/db", "member.json", "/synced"] {
        member.kill();
        member.clear_log();
        fail_reads(member, ending, "1");
        member.start();
        member.serves().await;
        member.kill();
        let log = member.log();
        assert!(
            log.contains("(INJECTED)") && !log.contains("backup"),
            "{ending}: {log}"
        );
        member.wrapper.clear();
        member.start();
        assert_whole(member).await;
    }
    member.kill();
    let found = contents(member);
    fail_reads(member, "/db", "1+");
    member.start();
    assert!(member.fails().await.contains("Input/output error"));
    assert!(
        contents(member) == found,
        "a start that failed has changed the data"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn one_failed_read_of_its_log_does_not_get_a_member_replaced() {
    let mut cluster = filled(3).await;
    let before = voters(&cluster.members[2]).await;
    let member = &mut cluster.members[2];
    member.kill();
    member.clear_log();
    fail_reads(member, ".journal", "1");
    member.start();
    // strace counts for each thread, so a later read may end the member.
    member.serves().await;
    member.kill();
    let log = member.log();
    assert!(
        log.contains("(INJECTED)") && !log.contains("repairs itself"),
        "{log}"
    );
    member.wrapper.clear();
    member.start();
    assert_whole(member).await;
    assert_eq!(voters(member).await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_data_stays_until_its_replacement_has_caught_up() {
    let mut cluster = filled(3).await;
    let member = &mut cluster.members[2];
    member.kill();
    empty_the_file(member, ".journal");
    let (found, aside) = (contents(member), member.data_dir.join("damaged"));
    member.clear_log();
    // It reaches the others, and they do not reach it.
    let port = member.peer_port;
    (member.proxy, member.peer_port) = (Some(member.peer_address()), own_port());
    member.start();
    eventually("the start", async || member.log().contains(" starting ")).await;
    member.kill();
    for (file, bytes) in found {
        let kept = aside.join(file.strip_prefix(&member.data_dir).expect("below it"));
        assert!(
            std::fs::read(&kept).is_ok_and(|kept| kept == bytes),
            "{kept:?}"
        );
    }
    member.peer_port = port;
    member.start();
    repaired(member).await;
    assert!(!aside.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_files_are_deleted_while_it_runs_ends() {
    for (ending, is_acknowledged) in [(".journal", false), ("/db", true)] {
        let mut cluster = Cluster::started(1);
        cluster.ready().await;
        let member = &mut cluster.members[0];
        let mut kv = member.kv().await;
        for file in files(&member.data_dir)
            .iter()
            .filter(|file| file.to_string_lossy().ends_with(ending))
        {
            std::fs::remove_file(file).expect("removed");
        }
        // A write is safe as long as the log has it.
        assert!(
            kv.put(put("after", "it")).await.is_err() || is_acknowledged,
            "{ending}"
        );
        let log = member.fails().await;
        assert!(log.contains("has been deleted"), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_state_is_copied_from_another_member_without_a_quorum() {
    let mut cluster = filled(3).await;
    let before = voters(&cluster.members[0]).await;
    cluster.members.iter_mut().for_each(Member::kill);
    empty_the_file(&cluster.members[0], "/db");
    cluster.members[..2].iter_mut().for_each(Member::start);
    repaired(&cluster.members[0]).await;
    assert_eq!(voters(&cluster.members[0]).await, before, "it keeps its ID");
}

/// As when a virtual machine is reverted: its record is as old as its data, so only the leader can
/// tell.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_went_back_in_time_with_its_record_catches_up() {
    let mut cluster = filled(3).await;
    let (leader, old_copy) = (
        cluster.leader().await,
        cluster.directory.path().join("old-copy"),
    );
    let follower = (leader + 1) % 3;
    cluster.members[follower].kill();
    copy(&cluster.members[follower].data_dir, &old_copy);
    let kv = cluster.members[leader].kv().await;
    eventually("a put", async || {
        kv.clone().put(put("later", "acknowledged")).await.is_ok()
    })
    .await;
    for _ in 0..2 {
        cluster.members[follower].start();
        let kv = cluster.members[follower].kv().await;
        eventually("a read", async || {
            kv.clone()
                .range(prefix("later"))
                .await
                .is_ok_and(|it| it.get_ref().count == 1)
        })
        .await;
        cluster.members[follower].kill();
        copy(&old_copy, &cluster.members[follower].data_dir);
    }
    assert!(!cluster.members[leader].log().contains("panicked"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lost_its_log_comes_back_under_a_new_id() {
    let mut cluster = filled(3).await;
    let old_copy = cluster.directory.path().join("old-copy");
    let record = cluster.directory.path().join("m3.json");
    let damages: [&dyn Fn(&Member); 5] = [
        &|member| empty_the_file(member, ".journal"),
        &|member| empty_the_file(member, "member.json"),
        &|member| std::fs::remove_dir_all(&member.data_dir).expect("removed"),
        &|member| copy(&old_copy, &member.data_dir),
        // Nothing is left that knows its ID.
        &|member| {
            std::fs::remove_dir_all(&member.data_dir)
                .and_then(|()| std::fs::remove_file(&record))
                .expect("gone")
        },
    ];
    cluster.members[2].kill();
    copy(&cluster.members[2].data_dir, &old_copy);
    cluster.members[2]
        .flags
        .push(format!("--member-record={}", record.display()));
    cluster.members[2].start();
    cluster.ready().await;
    for (number, damage) in damages.into_iter().enumerate() {
        println!("damage {number}");
        let before = voters(&cluster.members[2]).await;
        cluster.members[2].kill();
        damage(&cluster.members[2]);
        cluster.members[2].start();
        repaired(&cluster.members[2]).await;
        eventually("other voters", async || {
            let now = voters(&cluster.members[2]).await;
            now.len() == 3 && now["m3"] != before["m3"] && now["m1"] == before["m1"]
        })
        .await;
    }
    cluster.members[0].kill();
    assert_whole(&cluster.members[2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_of_the_others_it_waits_and_keeps_its_files() {
    let mut cluster = filled(3).await;
    cluster.members[1..].iter_mut().for_each(Member::kill);
    empty_the_file(&cluster.members[2], ".journal");
    cluster.members[2].start();
    eventually("the repair", async || {
        cluster.members[2]
            .log()
            .contains("repairs itself from the others")
    })
    .await;
    let mut kv = cluster.members[0].kv().await;
    kv.put(put("unsafe", "write"))
        .await
        .expect_err("a member without its log makes no quorum");
    assert!(
        files(&cluster.members[2].data_dir)
            .iter()
            .any(|file| file.ends_with("db"))
    );
    cluster.members[1].start();
    repaired(&cluster.members[2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_member_does_not_repair_itself_back_in() {
    let mut cluster = filled(3).await;
    let id = voters(&cluster.members[0]).await["m3"];
    cluster.members[2].kill();
    let members = ClusterClient::new(cluster.members[0].channel().await);
    eventually("other voters", async || {
        let _ = members
            .clone()
            .member_remove(etcd::MemberRemoveRequest { id })
            .await;
        voters(&cluster.members[0]).await.len() == 2
    })
    .await;
    let leader = cluster.leader().await;
    let mut repair = RepairClient::connect(cluster.members[leader].peer_url())
        .await
        .expect("connected");
    let request = |member: &Member, lost_id| ReplaceRequest {
        cluster_id: 0,
        lost_id,
        name: member.name.clone(),
        peer_urls: vec![member.peer_url()],
    };
    let refused = repair
        .replace(request(&cluster.members[2], id))
        .await
        .expect_err("it was removed");
    assert!(refused.message().contains("was removed"), "{refused}");
    // As from a second machine that was started with the same flags.
    let refused = repair
        .replace(request(&cluster.members[1 - leader], 0))
        .await
        .expect_err("it runs");
    assert!(
        refused.message().contains("a member with data runs"),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_member_starts_neither_empty_nor_on_an_old_copy() {
    let mut cluster = Cluster::new(1);
    let [record, old_copy, newest] =
        ["m1.json", "old-copy", "newest"].map(|name| cluster.directory.path().join(name));
    let member = &mut cluster.members[0];
    member
        .flags
        .push(format!("--member-record={}", record.display()));
    for kept in [&old_copy, &newest] {
        member.start();
        member
            .kv()
            .await
            .put(put("last", "acknowledged"))
            .await
            .expect("put");
        member.kill();
        copy(&member.data_dir, kept);
    }
    std::fs::remove_dir_all(&member.data_dir).expect("removed");
    member.start();
    assert!(
        member
            .fails()
            .await
            .contains("has no data, and there is no other member. Mount its disk")
    );
    copy(&old_copy, &member.data_dir);
    member.start();
    assert!(member.fails().await.contains("is an old copy"));
    copy(&newest, &member.data_dir);
    member.start();
    assert_eq!(
        member
            .kv()
            .await
            .range(prefix("last"))
            .await
            .expect("read")
            .into_inner()
            .kvs[0]
            .version,
        2
    );
    assert!(
        std::fs::read_to_string(&record)
            .expect("read")
            .contains(r#""repair": null"#)
    );
}

/// As when a disk that did not mount is back after all.
#[tokio::test(flavor = "multi_thread")]
async fn the_only_member_does_not_go_back_to_the_store_from_before_a_recovery() {
    let mut cluster = Cluster::new(1);
    let [record, earlier, newest] =
        ["m1.json", "earlier", "newest"].map(|name| cluster.directory.path().join(name));
    let member = &mut cluster.members[0];
    member
        .flags
        .push(format!("--member-record={}", record.display()));
    let recover = |member: &Member| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_raftstore"));
        assert!(
            command
                .args(["recover", "--data-dir"])
                .arg(&member.data_dir)
                .status()
                .expect("it runs")
                .success()
        );
    };
    for kept in [&earlier, &newest] {
        member.start();
        member
            .kv()
            .await
            .put(put("last", "acknowledged"))
            .await
            .expect("put");
        member.kill();
        copy(&member.data_dir, kept);
        recover(member);
    }
    copy(&earlier, &member.data_dir);
    member.start();
    assert!(
        member
            .fails()
            .await
            .contains("from before a restore or a recovery")
    );
    copy(&newest, &member.data_dir);
    member.start();
    assert_eq!(
        member
            .kv()
            .await
            .range(prefix("last"))
            .await
            .expect("read")
            .into_inner()
            .kvs[0]
            .version,
        2
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_intact_beside_a_damaged_log_can_be_kept() {
    let mut cluster = filled(1).await;
    let member = &mut cluster.members[0];
    member.kill();
    let journal = files(&member.data_dir)
        .into_iter()
        .find(|file| file.to_string_lossy().ends_with(".journal"));
    let journal = journal.expect("a journal");
    let mut bytes = std::fs::read(&journal).expect("read");
    bytes[5_000] ^= 1;
    std::fs::write(&journal, bytes).expect("damaged");
    member.start();
    assert!(member.fails().await.contains("--accept-loss"));
    let recover = |more: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_raftstore"));
        command
            .args(["recover", "--data-dir"])
            .arg(&member.data_dir)
            .args(more)
            .output()
            .expect("it runs")
    };
    assert!(String::from_utf8_lossy(&recover(&[]).stderr).contains("add --accept-loss"));
    assert!(String::from_utf8_lossy(&recover(&["--accept-loss"]).stdout).starts_with("0 entries"));
    member.start();
    assert_whole(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_keys_differ_is_outvoted_and_a_tie_stops_all() {
    let mut cluster = filled(3).await;
    assert!(cluster.members.iter_mut().all(Member::stop));
    lose_a_key_unnoticed(&cluster.members[0]);
    cluster.members[..2].iter_mut().for_each(Member::start);
    let kv = cluster.members[1].kv().await;
    eventually("the damage is reported", async || {
        kv.clone()
            .range(prefix("/k"))
            .await
            .is_err_and(|it| it.code() == tonic::Code::DataLoss)
    })
    .await;
    cluster.members[2].start();
    assert!(cluster.members[0].fails().await.contains("differ from the"));
    cluster.members[0].start();
    repaired(&cluster.members[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_under_a_running_member_ends_it_and_gives_no_backup() {
    let mut cluster = filled(1).await;
    let member = &mut cluster.members[0];
    // More than sled keeps in memory, however small its cache.
    for number in 0..40 {
        member
            .kv()
            .await
            .put(put(&format!("large-{number}"), vec![number; 1_000_000]))
            .await
            .expect("put");
    }
    assert!(member.stop());
    member.flags.push("--state-cache-bytes=1024".to_owned());
    member.start();
    let mut maintenance = MaintenanceClient::new(member.channel().await);
    let database = files(&member.data_dir)
        .into_iter()
        .find(|file| file.ends_with("db"))
        .expect("a database");
    let length = std::fs::metadata(&database).expect("it is there").len() as usize;
    let file = std::fs::File::options()
        .write(true)
        .open(&database)
        .expect("opened");
    std::os::unix::fs::FileExt::write_all_at(&file, &vec![0; length], 0).expect("zeroed");
    // Its own comparison may come upon the damage first.
    if let Ok(mut blobs) = maintenance.snapshot(etcd::SnapshotRequest {}).await {
        while let Ok(blob) = blobs.get_mut().message().await {
            assert!(blob.is_some(), "a backup was made of a damaged state");
        }
    }
    member.fails().await;
}
