//! Files of a stopped machine have a bit flipped, a range zeroed, or their end cut off. It then
//! starts with all data, or repairs them, or fails with an error that names one. That file is then
//! put back, and the next start has to deal with the others.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use keelson_harness::{FileSystem, Machine, Result, eventually, self_checking};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use super::{
    Site, agent_metrics, claim, create, get, in_pod, new_disk, pod, prepare, start, warnings,
};
use crate::scenarios::operations::{MARKED, create_marked_secret};

const LOADED: &str = "loaded:1";
const PODS: [&str; 2] = ["pulled", "loaded"];
/// A command that prints the checksums of an image's files, except the files that are mounted over
/// it.
const SUMS: &str = "find / -xdev -type f ! -name hosts ! -name hostname ! -name resolv.conf | sort | xargs sha256sum";
/// Each start costs many seconds.
const FILES_AT_ONCE: usize = 10;
/// Nothing may replace these by new ones.
const IRREPLACEABLE: [&str; 5] = [
    "cluster.json",
    "pki/ca.crt",
    "pki/ca.key",
    "pki/sa.key",
    "pki/keyring.json",
];

#[derive(Clone, Copy, Debug)]
enum Kind {
    Flip,
    Zero,
    Truncate,
    Empty,
}

struct Damaged {
    /// Below the root.
    file: PathBuf,
    how: String,
    content: Vec<u8>,
}

/// One file of each way of coping.
pub fn a_few() -> Result<()> {
    let site = Site::new()?;
    let bench = Bench::new(&site, false)?;
    let chosen = [
        "/cluster.json",
        "/keyring.json",
        "/ca.key",
        "/apiserver.crt",
        "/meta.db",
        "/pod.json",
        ".conflist",
    ];
    let all = bench.files()?;
    let find = |ending: &str| {
        all.iter()
            .find(|file| file.to_string_lossy().ends_with(ending))
            .cloned()
    };
    let files = chosen
        .iter()
        .map(|ending| find(ending).ok_or_else(|| format!("there is no {ending}").into()));
    let files: Vec<PathBuf> = files.collect::<Result<_>>()?;
    // Most of a database is free pages, in which a flipped bit is no damage.
    let kind = |file: &PathBuf| {
        if file.ends_with("meta.db") {
            Kind::Empty
        } else {
            Kind::Flip
        }
    };
    bench.trial(
        &files
            .iter()
            .map(|file| (file.clone(), kind(file)))
            .collect::<Vec<_>>(),
        &mut StdRng::seed_from_u64(0),
    )?;
    eventually("the reset is reported", || {
        let is_reported = warnings(&bench.server)?
            .iter()
            .any(|warning| warning.contains("meta.db is damaged"));
        if is_reported {
            Ok(())
        } else {
            Err("no such event".into())
        }
    })?;
    let metrics = agent_metrics(&bench.server, "node-1")?;
    assert!(
        metrics.contains(r#"keelson_nodeagent_damage_total{kind="runtime"} 1"#),
        "{metrics}"
    );
    Ok(())
}

/// Each seed damages every file once: of a server if it is even, else of a worker. Six seeds in a
/// row do all three to each. `EXCEPT` is a part of the paths that are left alone.
pub fn all() -> Result<()> {
    for seed in super::seeds()? {
        let site = Site::new()?;
        let (bench, mut random) = (
            Bench::new(&site, !seed.is_multiple_of(2))?,
            StdRng::seed_from_u64(seed),
        );
        let kinds = [Kind::Flip, Kind::Zero, Kind::Truncate]
            .into_iter()
            .cycle()
            .skip((seed / 2 % 3) as usize);
        let mut files: Vec<_> = bench.files()?.into_iter().zip(kinds).collect();
        files.shuffle(&mut random);
        if let Ok(part) = std::env::var("EXCEPT") {
            files.retain(|(file, _)| !file.to_string_lossy().contains(&part));
        }
        for chunk in files.chunks(FILES_AT_ONCE) {
            bench
                .trial(chunk, &mut random)
                .map_err(|error| format!("seed {seed}: {error}"))?;
            bench.stop()?;
        }
        println!(
            "seed {seed}: {} files of {} were damaged",
            files.len(),
            bench.victim().name
        );
    }
    Ok(())
}

struct Bench {
    server: Machine,
    worker: Option<Machine>,
    /// The victim's files as they were when it was stopped, and the archive of the loaded image.
    saved: tempfile::TempDir,
    _disk: keelson_harness::Disk,
}

impl Bench {
    /// Leaves the victim stopped.
    fn new(site: &Site, has_worker: bool) -> Result<Bench> {
        let server = site.fleet.machine("server")?;
        let worker = has_worker
            .then(|| site.fleet.machine("worker"))
            .transpose()?;
        // On the file system of the binaries, the machine would have hard links to them.
        let _disk = new_disk(worker.as_ref().unwrap_or(&server), FileSystem::Ext4, true)?;
        let bench = Bench {
            server,
            worker,
            saved: tempfile::tempdir()?,
            _disk,
        };
        let (server, victim) = (&bench.server, bench.victim());
        start(server, "up")?;
        let invitation = server.invitation("worker")?;
        bench
            .worker
            .iter()
            .try_for_each(|worker| start(worker, &invitation).map(drop))?;
        std::fs::write(
            bench.archive(),
            self_checking(LOADED)?.as_docker_saves_it(LOADED)?,
        )?;
        victim.keelson("images", &["load", &bench.archive()])?;
        prepare(server)?;
        create_marked_secret(server, "marked")?;
        for (name, image) in PODS.into_iter().zip([&site.push("1")?, LOADED]) {
            create(server, "persistentvolumeclaims", &claim(name))?;
            create(
                server,
                "pods",
                &pod(name, image, if has_worker { "worker" } else { "node-1" }),
            )?;
        }
        if !has_worker {
            let root = server.cluster.root().display();
            server.shell(&format!(
                "echo words of a passphrase >{}/passphrase",
                bench.saved.path().display()
            ))?;
            let passphrase = format!(
                "--passphrase-file={}/passphrase",
                bench.saved.path().display()
            );
            server.keelson(
                "backup",
                &[
                    &format!("{root}/var/backups"),
                    "--every=6h",
                    &passphrase,
                    "--no-volumes",
                ],
            )?;
        }
        for name in PODS {
            eventually(&format!("{name} runs"), || {
                in_pod(server, name, &format!("{SUMS} >/data/sums"))
            })?;
        }
        bench.stop()?;
        victim.shell(&format!(
            "cd {}; cp -a --parents etc var {}",
            victim.cluster.root().display(),
            bench.saved.path().display()
        ))?;
        Ok(bench)
    }

    fn victim(&self) -> &Machine {
        self.worker.as_ref().unwrap_or(&self.server)
    }

    fn archive(&self) -> String {
        self.saved.path().join("loaded.tar").display().to_string()
    }

    fn stop(&self) -> Result<()> {
        self.victim()
            .keelson("down", &["--grace-period=0"])
            .map(drop)
    }

    /// All that have content, but for what users keep in volumes.
    fn files(&self) -> Result<Vec<PathBuf>> {
        let find = format!(
            "cd {}; find etc var -type f -size +0 ! -path '*/agent/volumes/*' | sort",
            self.saved.path().display()
        );
        Ok(self
            .victim()
            .shell(&find)?
            .lines()
            .map(PathBuf::from)
            .collect())
    }

    fn trial(&self, files: &[(PathBuf, Kind)], random: &mut StdRng) -> Result<()> {
        let (victim, saved) = (self.victim(), self.saved.path().display());
        let root = victim.cluster.root();
        victim.shell(&format!(
            "cd {}; rm -rf --one-file-system etc var; cp -a {saved}/etc {saved}/var .",
            root.display()
        ))?;
        let mut damaged = Vec::new();
        for (file, kind) in files {
            let (how, content) =
                damage(&std::fs::read(self.saved.path().join(file))?, *kind, random);
            victim.within(|| Ok(std::fs::write(root.join(file), &content)?))?;
            damaged.push(Damaged {
                file: file.clone(),
                how,
                content,
            });
        }
        let listed: Vec<String> = damaged
            .iter()
            .map(|it| format!("{}: {}", it.file.display(), it.how))
            .collect();
        self.start(&mut damaged)
            .and_then(|()| self.check(&mut damaged))
            .map_err(|error| {
                let logs = victim
                    .within(|| Ok(victim.cluster.log_tails()))
                    .unwrap_or_default();
                format!("{error}\nafter this damage:\n{}\n{logs}", listed.join("\n")).into()
            })
    }

    fn start(&self, damaged: &mut Vec<Damaged>) -> Result<()> {
        while let Err(error) = start(self.victim(), "up") {
            let is_of_the_store = self.put_back(damaged, &error.to_string()).ok_or(error)??;
            if is_of_the_store {
                self.stop()?;
                let (root, saved) = (
                    self.victim().cluster.root().display(),
                    self.saved.path().display(),
                );
                self.victim().shell(&format!(
                    "cd {root}/var/lib/keelson; rm -r store; cp -a {saved}/var/lib/keelson/store ."
                ))?;
                damaged.retain(|it| !it.file.starts_with("var/lib/keelson/store"));
            }
        }
        Ok(())
    }

    /// Restores the damaged file that an error names, if it names one. The store counts as one
    /// file, and the result says whether the store was restored.
    fn put_back(&self, damaged: &mut Vec<Damaged>, error: &str) -> Option<Result<bool>> {
        // What was printed before it may tell of files that have been repaired.
        let error = error
            .rsplit_once("\nkeelson: ")
            .map_or(error, |(_, last)| last);
        let is_named = |file: &Path| {
            let store = file.ancestors().find(|above| {
                above
                    .parent()
                    .is_some_and(|parent| parent.ends_with("keelson/store"))
            });
            error.contains(&*store.unwrap_or(file).to_string_lossy())
        };
        let Damaged { file, how, .. } =
            damaged.remove(damaged.iter().position(|it| is_named(&it.file))?);
        println!("named in an error: {}: {how}", file.display());
        let (from, to) = (
            self.saved.path().join(&file),
            self.victim().cluster.root().join(&file),
        );
        let copied = self
            .victim()
            .within(|| Ok(std::fs::write(to, std::fs::read(from)?)?));
        Some(copied.map(|()| file.starts_with("var/lib/keelson/store")))
    }

    fn check(&self, damaged: &mut Vec<Damaged>) -> Result<()> {
        let (server, victim) = (&self.server, self.victim());
        assert_eq!(
            get(server, "secrets/marked")?["data"],
            json!({ "password": MARKED })
        );
        assert_eq!(
            get(server, "configmaps/settings")?["data"],
            json!({ "word": "whole" })
        );
        // An image that no registry has is lost if its blob and its unpacked files are.
        let may_be_lost = damaged.iter().any(|it| {
            ["blobs/", "keelson-loaded"]
                .iter()
                .any(|part| it.file.to_string_lossy().contains(part))
        });
        eventually("the pods run, and nothing is wrong", || {
            if let Err(error) = victim.keelson("status", &[]) {
                if may_be_lost && error.to_string().contains("keelson images load") {
                    victim.keelson("images", &["load", &self.archive()])?;
                }
                self.put_back(damaged, &error.to_string()).transpose()?;
                return Err(error);
            }
            PODS.iter().try_for_each(|name| {
                in_pod(server, name, &format!("{SUMS} | diff - /data/sums")).map(drop)
            })
        })?;
        if let Err(error) = server.keelson("history", &["configmap/settings"]) {
            self.put_back(damaged, &error.to_string()).ok_or(error)??;
        }
        self.check_files(damaged)
    }

    /// No damaged setting, key or binary is still there, unless its damage changes nothing.
    fn check_files(&self, damaged: &[Damaged]) -> Result<()> {
        let (victim, root) = (self.victim(), self.victim().cluster.root());
        let now = |file: &Path| victim.within(|| Ok(std::fs::read(root.join(file)).ok()));
        let before = |file: &Path| std::fs::read(self.saved.path().join(file)).ok();
        let trimmed =
            |content: Option<Vec<u8>>| content.map(|content| content.trim_ascii_end().to_vec());
        for file in IRREPLACEABLE.map(|file| Path::new("etc/keelson").join(file)) {
            if trimmed(now(&file)?) != trimmed(before(&file)) {
                return Err(format!("{} is another one", file.display()).into());
            }
        }
        let passphrase = format!(
            "--passphrase-file={}/passphrase",
            self.saved.path().display()
        );
        let mut accepted = BTreeMap::new();
        for Damaged { file, how, content } in damaged {
            let path = root.join(file).display().to_string();
            let is_unchanged = trimmed(Some(content.clone())) == trimmed(before(file));
            if is_unchanged || now(file)?.as_ref() != Some(content) {
                continue;
            }
            let is_accepted = match path.ends_with(".backup") {
                true if path.contains("local-backups") => {
                    victim.keelson("backup", &["verify", &path]).is_ok()
                }
                true => victim
                    .keelson("backup", &["verify", &path, &passphrase])
                    .is_ok(),
                false => [
                    "/etc/keelson/",
                    "/cni/net.d/",
                    "/cni/bin/",
                    "/runtime/bin/",
                    "/pod.json",
                    "/state.json",
                ]
                .iter()
                .any(|part| path.contains(part)),
            };
            accepted.extend(is_accepted.then_some((path, how)));
        }
        if accepted.is_empty() {
            Ok(())
        } else {
            Err(format!("taken as they are: {accepted:?}").into())
        }
    }
}

fn damage(whole: &[u8], kind: Kind, random: &mut StdRng) -> (String, Vec<u8>) {
    let mut content = whole.to_vec();
    // Databases are mostly empty at their ends, and damage to zeros is seldom any.
    let used = whole
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(whole.len(), |last| last + 1);
    let at = if random.random_bool(0.25) {
        0
    } else {
        random.random_range(0..used)
    };
    let how = match kind {
        Kind::Flip => {
            let (at, bit) = (random.random_range(0..used), random.random_range(0..8));
            content[at] ^= 1 << bit;
            format!("bit {bit} of byte {at} flipped")
        }
        Kind::Zero => {
            let end = whole
                .len()
                .min(at + [1, 16, 512, 4096][random.random_range(0..4)]);
            content[at..end].fill(0);
            format!("bytes {at}..{end} zeroed")
        }
        Kind::Truncate | Kind::Empty => {
            content.truncate(if matches!(kind, Kind::Empty) { 0 } else { at });
            format!("cut from {} to {} bytes", whole.len(), content.len())
        }
    };
    (how, content)
}
