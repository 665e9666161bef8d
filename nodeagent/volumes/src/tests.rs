//! Whole jobs on real files, with the test in the place of `keelson` and of the agent. Real restic
//! reads what they write.

use std::fs;
use std::io::Read as _;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use keelson_volumes::copier::{
    Consistency, Copied, File, Job, Key, Kind, Message, Request, RestoreOptions, Restored, Source,
    Survey, frame,
};
use keelson_volumes::lineage::Lineage;
use keelson_volumes::storage::sized::{Mode, Shape};
use serde_json::{Value, json};

use crate::sized::tests::{BLOCK, Node};
use crate::sized::{Images, Pool};
use crate::untrusted::{Handle, Mounts, walk};
use crate::{agent, copier, record};

/// All that a restore promises to keep, but for holes. The copy's own record is in the namespace
/// `trusted`.
const FACTS: &str = "find . ! -type d -printf '%p %y %m %U:%G %n %T@ %s %l\\n' -o -printf '%p %m %U:%G %T@\\n' | sort; \
    find . -print0 | sort -z | xargs -0 getfattr -hdm \"^[^t]\"; find . -type f -exec cksum {} + | sort";

/// A folder with the volume `v`, and its repository `r`. A script `hook` there is the pre hook.
struct Folder(tempfile::TempDir);

fn key() -> Key {
    Key("5a".repeat(64))
}

impl Folder {
    fn with(script: &str) -> Folder {
        Folder::within(&std::env::temp_dir(), script)
    }

    fn within(parent: &Path, script: &str) -> Folder {
        let folder = Folder(tempfile::tempdir_in(parent).unwrap());
        folder.shell(&format!(
            "mkdir -p v r/data r/index r/keys r/snapshots; cd v; {script}"
        ));
        folder
    }

    fn path(&self, below: &str) -> PathBuf {
        self.0.path().join(below)
    }

    fn shell(&self, script: &str) -> String {
        let variables = [
            ("RESTIC_PASSWORD", "word"),
            ("RESTIC_REPOSITORY", "r"),
            ("RESTIC_CACHE_DIR", "cache"),
            ("LC_ALL", "C"),
        ];
        let output = Command::new("bash")
            .args(["-ec", script])
            .envs(variables)
            .current_dir(&self.0)
            .output()
            .unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn facts(&self, directory: &str) -> String {
        self.shell(&format!("cd {directory}; {FACTS}"))
    }

    fn stored(&self, kind: Kind) -> PathBuf {
        self.path("r")
            .join(["snapshots", "index", "data", "keys", "config"][kind as usize])
    }

    fn file(&self, File { kind, id }: &File) -> PathBuf {
        match kind {
            Kind::Config => self.stored(*kind),
            Kind::Pack => self.stored(*kind).join(&id[..2]).join(id),
            _ => self.stored(*kind).join(id),
        }
    }

    fn respond(&self, socket: &UnixStream, request: Request, payload: Vec<u8>) {
        let (mut files, mut content) = (Vec::new(), Vec::new());
        match request {
            Request::List(kind) => {
                let note = |file: &Handle, path: &Path| {
                    let id = path
                        .file_name()
                        .map_or("0".repeat(64), |name| name.display().to_string());
                    files.extend(
                        file.metadata()
                            .is_file()
                            .then(|| (id, file.metadata().len())),
                    );
                    Ok(())
                };
                let _ =
                    Handle::open(&self.stored(kind)).and_then(|top| walk(&top, Mounts::Skip, note));
            }
            Request::Read(file, range) => {
                let (whole, range) = (
                    fs::read(self.file(&file)).unwrap(),
                    range.unwrap_or(0..u64::MAX),
                );
                content = whole
                    [whole.len().min(range.start as usize)..whole.len().min(range.end as usize)]
                    .to_vec();
            }
            Request::Write(file) => {
                fs::create_dir_all(self.file(&file).parent().unwrap()).unwrap();
                fs::write(self.file(&file), payload).unwrap();
            }
            Request::Remove(file) => fs::remove_file(self.file(&file)).unwrap(),
        }
        frame::write(socket, &files, &[&content]).unwrap();
    }

    /// The connection breaks at the first request for which `goes_on` returns false.
    fn run(&self, job: Job, mut goes_on: impl FnMut(&Request) -> bool) -> Result<Value, String> {
        std::thread::scope(|scope| {
            let [(own, other), (agent, to_agent)] = [(); 2].map(|()| UnixStream::pair().unwrap());
            let copier = std::thread::Builder::new().stack_size(8 << 20);
            copier
                .spawn_scoped(scope, move || {
                    copier::serve(
                        &Images {
                            pool: Pool::new(self.0.path()),
                        },
                        other,
                        &to_agent,
                    )
                })
                .unwrap();
            scope.spawn(move || {
                while let Ok((request, _)) = frame::read(&agent) {
                    let reply = match request {
                        agent::Request::Begin(_) => {
                            json!(self.shell("if [ -e hook ]; then . ./hook; echo; fi") == "\n")
                        }
                        agent::Request::Pause(_) => json!([]),
                        _ => Value::Null,
                    };
                    frame::write(&agent, &json!({"Ok": reply}), &[]).unwrap();
                }
            });
            frame::write(&own, &job, &[]).unwrap();
            loop {
                match frame::read(&own).unwrap() {
                    (Message::Request { request, .. }, payload) if goes_on(&request) => {
                        self.respond(&own, request, payload)
                    }
                    (Message::Request { .. }, _) => return Err("broken".to_owned()),
                    (Message::Progress(_), _) => {}
                    (Message::Done(outcome), _) => return outcome,
                }
            }
        })
    }

    /// `meanwhile` runs at the end of the first pass, when its index is written.
    fn back_up_with(&self, tag: &str, max_pause: Duration, meanwhile: impl FnOnce()) -> Copied {
        let settled = Timestamp::now() + SignedDuration::from_millis(60);
        self.run(
            Job::Prepare {
                key: key(),
                password: "word".into(),
            },
            |_| true,
        )
        .unwrap();
        while Timestamp::now() < settled {
            std::thread::yield_now();
        }
        let (volumes, mut meanwhile) = (
            vec![Source {
                name: "v".into(),
                path: None,
                key: key(),
                tag: tag.into(),
            }],
            Some(meanwhile),
        );
        let copies = self.run(Job::BackUp { volumes, max_pause }, |request| {
            let is_time = matches!(request, Request::Write(file) if file.kind == Kind::Index);
            meanwhile
                .take_if(|_| is_time)
                .into_iter()
                .for_each(|change| change());
            true
        });
        serde_json::from_value(copies.unwrap()[0].take()).unwrap()
    }

    fn back_up_during(&self, change: impl FnOnce()) -> Copied {
        self.back_up_with("1", Duration::from_secs(600), change)
    }

    fn back_up(&self) -> Copied {
        self.back_up_during(|| {})
    }

    fn assert_restores(&self, copied: &Copied) {
        self.shell("rm -rf new");
        assert_eq!(self.run(restore(copied), |_| true), Ok(json!(true)));
        assert_eq!(self.facts("new"), self.facts("v"));
    }

    fn verify(&self, copied: &Copied) -> Survey {
        let job = Job::Verify {
            key: key(),
            snapshot: copied.snapshot.clone(),
            path: String::new(),
        };
        serde_json::from_value(self.run(job, |_| true).unwrap()).unwrap()
    }

    fn restore_with(
        &self,
        copied: &Copied,
        image: Option<Shape>,
        options: RestoreOptions,
    ) -> Result<Restored, String> {
        self.run(restore_job(copied, image, Some(options)), |_| true)
            .map(|reply| serde_json::from_value(reply).unwrap())
    }

    /// Returns a folder on a disk of its own, in a mount namespace of this thread.
    fn on_disk(file_system: &str, script: &str) -> (Folder, Node) {
        let node = Node::new(file_system);
        (
            Folder::within(node.images.pool.nearest_directory(), script),
            node,
        )
    }
}

/// Returns the job as an earlier release sends it.
fn restore(copied: &Copied) -> Job {
    restore_job(copied, None, None)
}

fn restore_job(copied: &Copied, image: Option<Shape>, options: Option<RestoreOptions>) -> Job {
    Job::Restore {
        key: key(),
        snapshot: copied.snapshot.clone(),
        path: String::new(),
        name: "new".into(),
        image,
        options,
    }
}

#[test]
fn every_kind_of_file_comes_back_and_restic_agrees() {
    let folder = Folder::with(
        r#"mkdir -p d/empty; head -c 3M /dev/urandom >d/large; echo a >f; touch none $'odd "\\\n\xff'; ln f d/hard
        ln -s /etc/passwd link; mkfifo pipe; mknod null c 1 3; truncate -s 20M holes; echo end >>holes; truncate -s 30M holes
        chown -h 999:998 . f link; chmod 4750 f; chmod 3770 .; setfattr -n user.a -v 0x00ff f d; touch -d '1969-07-20 20:17:40.5' none"#,
    );
    let copied = folder.back_up();
    assert_eq!(
        (copied.consistency, copied.files, &copied.flaws),
        (Consistency::Unchanged, 9, &Vec::new())
    );
    folder.assert_restores(&copied);
    assert_eq!(
        folder.shell("echo $(($(stat -c %b new/holes) < 100)) $(stat -c %t,%T new/null)"),
        "1 1,3\n"
    );
    assert_eq!(folder.run(restore(&copied), |_| true), Ok(json!(false)));
    assert_eq!(folder.back_up().added_bytes, 0);
    folder.shell("restic check --read-data; restic restore latest --target by-restic");
    assert_eq!(folder.facts("by-restic/volume"), folder.facts("v"));
}

#[test]
fn what_changes_during_the_copy_is_taken_at_the_pause() {
    let folder = Folder::with(
        "mkdir a b; echo 1 >a/f; echo 2 >b/f; echo x >gone; echo x >same; echo old >kept-time",
    );
    let change = "cd v; mv a c; mv b a; rm gone; echo new >kept-time; touch -r same kept-time; echo x >tail; truncate -s 9M tail";
    let copied = folder.back_up_during(|| drop(folder.shell(change)));
    assert!(
        matches!(copied.consistency, Consistency::Paused { .. }),
        "{copied:?}"
    );
    folder.assert_restores(&copied);
    assert_eq!(folder.shell("ls r/snapshots").trim(), copied.snapshot);
}

#[test]
fn a_file_is_copied_once_its_lease_has_been_given_up() {
    let folder = Folder::with("echo 1 >early");
    // As an NFS client does with a delegation, the holder gives its lease up when the kernel
    // signals it.
    let lease = |name: &str| {
        let script = "import fcntl, signal, sys; signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO]); \
            file = open(sys.argv[1], 'a'); fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK); print(flush=True); \
            signal.sigtimedwait([signal.SIGIO], 60)";
        let mut holder = Command::new("python3");
        let mut holder = holder
            .args(["-c", script])
            .arg(folder.path(name))
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        holder.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        holder
    };
    let mut holders = vec![lease("v/early")];
    let copied = folder.back_up_during(|| holders.push(lease("v/late")));
    assert!(
        matches!(copied.consistency, Consistency::Paused { .. }),
        "{copied:?}"
    );
    assert!(
        holders
            .iter_mut()
            .all(|holder| holder.wait().unwrap().success())
    );
    folder.assert_restores(&copied);
}

#[test]
fn a_write_through_a_mapping_is_noticed() {
    let folder = Folder::with("head -c 4096 /dev/zero >mapped");
    // A tmpfs never writes a page out, and so never learns of the next store.
    if folder.shell("stat -fc %T .") == "tmpfs\n" {
        return;
    }
    let file = fs::File::options()
        .read(true)
        .write(true)
        .open(folder.path("v/mapped"))
        .unwrap();
    // SAFETY: the mapping has one page of a file that nobody shortens, and it is never unmapped.
    let page = unsafe {
        libc::mmap(
            std::ptr::null_mut(),
            4096,
            libc::PROT_WRITE,
            libc::MAP_SHARED,
            file.as_raw_fd(),
            0,
        )
    };
    let store = |byte| unsafe { page.cast::<u8>().write_volatile(byte) };
    store(1);
    folder.assert_restores(&folder.back_up_during(|| store(2)));
    store(3);
    folder.assert_restores(&folder.back_up());
}

#[test]
fn a_copy_that_misses_its_instant_says_so() {
    let folder = Folder::with("echo 1 >f");
    for (nanoseconds, flaws) in [(1, 1), (0, 0)] {
        let copied = folder.back_up_with("1", Duration::from_nanos(nanoseconds), || {
            drop(folder.shell("echo 1 >>v/f"))
        });
        assert_eq!(
            (copied.consistency, copied.flaws.len()),
            (Consistency::Live, flaws)
        );
    }
}

#[test]
fn what_cannot_be_read_is_named_and_the_rest_is_kept() {
    let folder =
        Folder::with("mkdir -p $(printf 'd/%.0s' {0..512}); truncate -s 2T huge; echo kept >last");
    let copied = folder.back_up();
    let said = copied.flaws.join("\n");
    assert!(
        said.contains("nested more than 512 deep") && said.contains("cannot read huge: the holes"),
        "{said}"
    );
    assert_eq!(folder.run(restore(&copied), |_| true), Ok(json!(true)));
    assert_eq!(folder.shell("ls new; cat new/last"), "d\nlast\nkept\n");
}

#[test]
fn an_interrupted_restore_shows_nothing_and_goes_on() {
    // Packs are read in windows, and have the files' blobs in any order. `c` is larger than the
    // four windows that `a` and `b` can touch, so that it cannot be finished without a request.
    let folder = Folder::with(
        "for name in a b d; do echo $name >$name; done; ln a z; head -c 9M /dev/urandom >c",
    );
    let copied = folder.back_up();
    let unfinished = folder.path(".restoring/new/volume");
    assert!(
        folder
            .run(restore(&copied), |_| !unfinished.join("c").exists())
            .is_err()
    );
    assert!(!folder.path("new").exists());
    // A power cut may leave anything in what was written after the checkpoint.
    let before = folder.shell("cd .restoring/new/volume; echo junk >>c; ln -sf a d; stat -c %z b");
    folder.assert_restores(&copied);
    assert_eq!(folder.shell("ls -A .restoring; stat -c %z new/b"), before);
}

#[test]
fn damage_is_found_and_the_next_backup_replaces_a_deleted_pack() {
    let folder = Folder::with("mkdir old; head -c 1M /dev/urandom >old/f");
    folder.back_up();
    // The first pack has the listing of the directory that does not change, and the second one its
    // file.
    for pack in folder.shell("ls -Sr r/data/*/*").lines() {
        folder.shell("echo more >>v/other");
        let copied = folder.back_up();
        folder.shell(&format!(
            "echo damage | dd of={pack} bs=1 seek=20 conv=notrunc"
        ));
        assert!(
            folder.verify(&copied).damage.lines()[0]
                .ends_with(&format!("{} in its repository is damaged", &pack[2..]))
        );
        fs::remove_file(folder.path(pack)).unwrap();
        folder.assert_restores(&folder.back_up());
    }
    let copied = folder.back_up();
    folder.shell("for index in r/index/*; do echo damage 1<>$index; done; : >$index");
    folder.assert_restores(&copied);
    folder.assert_restores(&folder.back_up());
    folder.shell("rm r/index/*");
    folder.assert_restores(&copied);
    folder.shell(": >r/config");
    assert_eq!(
        folder.run(
            Job::Prepare {
                key: key(),
                password: "word".into()
            },
            |_| true
        ),
        Ok(json!(false))
    );
}

#[test]
fn pruning_frees_what_only_expired_snapshots_have() {
    let folder = Folder::with("head -c 8M /dev/urandom >old; echo both >shared");
    folder.back_up();
    folder.shell("rm v/old");
    let kept = folder.back_up_with("2", Duration::ZERO, || {});
    assert_eq!(
        folder.run(
            Job::Prune {
                key: key(),
                kept_tags: ["2".into()].into(),
                may_repack: true
            },
            |_| true
        ),
        Ok(json!(1))
    );
    assert_eq!(folder.shell("restic check -q; find r -size +100k"), "");
    folder.assert_restores(&kept);
}

#[test]
fn damage_costs_only_the_files_that_it_touches() {
    let folder = Folder::with("head -c 1M /dev/urandom >hit; ln hit link; echo 1 >a; echo 2 >z");
    let copied = folder.back_up();
    folder.shell("echo damage | dd of=$(ls -S r/data/*/* | head -1) bs=1 seek=5000 conv=notrunc");
    assert!(
        folder
            .run(restore(&copied), |_| true)
            .unwrap_err()
            .contains("--allow-partial")
    );
    let options = RestoreOptions {
        skips_damage: true,
        lineage: Some(copied.lineage().branch(1)),
        ..Default::default()
    };
    let lines = folder
        .restore_with(&copied, None, options)
        .unwrap()
        .damage
        .lines();
    assert_eq!(
        Vec::from_iter(lines.iter().flat_map(|line| line.split(':').next())),
        ["/hit", "/link"]
    );
    assert_eq!(
        (
            folder.verify(&copied).damage.lines(),
            folder.shell("cat new/*")
        ),
        (lines, "1\n2\n".to_owned())
    );
    assert_eq!(record::read(&folder.path("new")), Some(Lineage::new(1)));
}

#[test]
fn damage_in_a_block_volume_costs_one_chunk() {
    let (folder, _node) = Folder::on_disk("xfs", "head -c 3M /dev/urandom >block");
    let copied = folder.back_up();
    folder.shell("echo damage | dd of=$(ls -S r/data/*/* | head -1) bs=1 seek=5000 conv=notrunc");
    let options = RestoreOptions {
        skips_damage: true,
        ..Default::default()
    };
    assert_eq!(
        folder
            .restore_with(&copied, Some(BLOCK), options)
            .unwrap()
            .damage
            .count,
        1
    );
    let differing =
        "for at in 0 1M 2M; do cmp -s -i $at -n 1M v/block .sized/images/new/block || echo; done";
    assert_eq!(folder.shell(differing), "\n");
}

#[test]
fn a_hook_adds_to_the_pause() {
    let folder = Folder::with("echo 'echo dump >v/dump' >../hook");
    folder
        .run(
            Job::Prepare {
                key: key(),
                password: "word".into(),
            },
            |_| true,
        )
        .unwrap();
    let volumes = vec![Source {
        name: "v".into(),
        path: None,
        key: key(),
        tag: "1".into(),
    }];
    let mut passes = 0;
    let copies = folder.run(
        Job::BackUp {
            volumes,
            max_pause: Duration::from_secs(600),
        },
        |request| {
            // The volume changes during the passes before and after the hook.
            if matches!(request, Request::Write(file) if file.kind == Kind::Index) && passes < 2 {
                passes += 1;
                folder.shell("echo row >>v/table");
            }
            true
        },
    );
    let copied: Copied = serde_json::from_value(copies.unwrap()[0].take()).unwrap();
    assert!(
        copied.is_of_one_instant() && copied.files == 2,
        "{copied:?}"
    );
    folder.assert_restores(&copied);
}

#[test]
fn content_whose_times_a_power_cut_has_lost_is_read_again() {
    let (folder, node) = Folder::on_disk("xfs", "echo old >f");
    folder.back_up();
    folder.shell("sync -f .; echo new | dd of=v/f conv=notrunc,fdatasync; xfs_io -x -c shutdown .");
    node.shell("umount disk; mount -o loop file disk");
    folder.assert_restores(&folder.back_up());
    assert_eq!(folder.shell("cat new/f"), "new\n");
}

#[test]
fn a_restore_retires_the_directory_or_the_image_in_its_place() {
    let (folder, _node) =
        Folder::on_disk("xfs", "echo june >f; mkdir ../new; echo january >../new/f");
    let (copied, image) = (
        folder.back_up(),
        Shape {
            mode: Mode::Filesystem,
            capacity: 0,
        },
    );
    for (shape, aside) in [
        (Some(image), ".retired/ID@*/f"),
        (None, ".sized/images/.retired/ID@*/filesystem"),
    ] {
        let restored = folder.restore_with(
            &copied,
            shape,
            RestoreOptions {
                displaces: true,
                ..Default::default()
            },
        );
        folder.shell(&format!(
            "ls {}",
            aside.replace("ID", &restored.unwrap().set_aside.concat())
        ));
    }
    assert_eq!(
        folder.shell("cat new/f .retired/*@displaced@kept@new/f"),
        "june\njanuary\n"
    );
}

#[test]
fn the_size_leaves_out_holes_and_links_and_a_restore_without_room_leaves_nothing() {
    let (folder, _node) = Folder::on_disk(
        "ext4",
        "head -c 4M /dev/urandom >f; ln f g; truncate -s 8M holes",
    );
    let copied = folder.back_up();
    assert_eq!(
        [copied.size.unwrap(), folder.verify(&copied).size].map(|size| size.bytes >> 20),
        [16, 4]
    );
    folder.shell("fallocate -l $(($(stat -fc '(%a - %b / 20) * %S' .) - 2000000)) filler");
    assert!(
        folder
            .run(restore(&copied), |_| true)
            .unwrap_err()
            .contains("nearly full")
    );
    assert_eq!(folder.shell("ls -A .restoring"), "");
}
