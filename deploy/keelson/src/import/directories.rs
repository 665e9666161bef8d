//! Moves a volume's directory from the old cluster to Keelson, and back. Each move may be repeated
//! after a power cut.
//!
//! There is only ever one copy that a pod could use. A file takes the directory's old place, so
//! that a kubelet that starts by mistake cannot create an empty one, and an uninstaller deletes
//! only that file.

use std::collections::HashMap;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use keelson_files::Durable;
use keelson_files::mounts::{self, Mount};
use keelson_formats::quantity::Quantity;
use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_machine::host::Table;
use keelson_terminal::{Error, Result, output};
use serde::{Deserialize, Serialize};

use super::old::run;
use super::report::Report;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// The name of the PersistentVolume.
    pub name: String,
    pub old: PathBuf,
    pub new: PathBuf,
}

/// Returns the directory in which a node's agent keeps its volumes.
pub fn folder(layout: &Layout, node: &str) -> PathBuf {
    layout.node_state(node).join("agent/volumes")
}

/// Returns the innermost directory of a path that exists.
fn existing(path: &Path) -> &Path {
    path.ancestors()
        .find(|above| above.exists())
        .unwrap_or(path)
}

/// Makes a directory's whole file system durable.
pub fn sync_disk(path: &Path) -> Result<()> {
    let directory = std::fs::File::open(path).map_err(|error| Error::file("open", path, error))?;
    nix::unistd::syncfs(directory).map_err(|error| Error::file("sync", path, error.into()))
}

/// The room that has to stay free on a disk, because the node evicts pods below it.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Reserve {
    percent: f64,
    bytes: u64,
}

impl Reserve {
    /// Reads the agent's `--eviction-hard`, whose default is a tenth.
    pub fn of(thresholds: Option<&str>) -> Self {
        let mut reserve = Self::default();
        for threshold in thresholds.unwrap_or("nodefs.available<10%").split(',') {
            let Some((_, amount)) = threshold.split_once("fs.available<") else {
                continue;
            };
            // As upstream, 100 % switches the threshold off.
            let percent = amount.strip_suffix('%').and_then(|it| it.parse().ok());
            reserve.percent = reserve
                .percent
                .max(percent.filter(|it| *it < 100.0).unwrap_or(0.0));
            let bytes = amount.parse::<Quantity>().map_or(0, |it| it.value());
            reserve.bytes = reserve.bytes.max(bytes.unsigned_abs());
        }
        reserve
    }

    /// Returns how many bytes may be written to the disk of a path.
    pub fn room(self, path: &Path) -> Result<u64> {
        let disk = nix::sys::statvfs::statvfs(existing(path))
            .map_err(|error| Error::file("examine", path, error.into()))?;
        let share = (disk.blocks() * disk.fragment_size()) as f64 * self.percent / 100.0;
        let available = disk.blocks_available() * disk.fragment_size();
        Ok(available.saturating_sub(self.bytes.max(share as u64)))
    }
}

/// Checks that the directories can move, and reports what has to be copied. Drops the volumes that
/// have no directory.
pub fn check(volumes: &mut Vec<Volume>, reserve: Reserve, report: &mut Report) -> Result<()> {
    for Volume { name, old, .. } in volumes.extract_if(.., |volume| !volume.old.is_dir()) {
        report.problems.insert(format!(
            "The volume {name} has no directory at {}, so its pods will wait.",
            old.display()
        ));
    }
    let mounts = Table::read()?;
    if let Some(Volume { name, old, .. }) = volumes
        .iter()
        .find(|it| it.old.is_symlink() || mounts.within(&it.old).next().is_some())
    {
        return Err(Error::new(format!(
            "the volume {name} cannot move: {} is a link or has mounts",
            old.display()
        ))
        .hint("stop its pods, and put its files into a plain directory at that path"));
    }
    let to_copy = require_room(volumes.iter().map(|it| (&*it.old, &*it.new)), reserve)?;
    if to_copy > 0 {
        let size = output::size(to_copy);
        report
            .problems
            .insert(format!("{size} of volumes are on another disk than Keelson's, and are copied while no pod runs."));
    }
    Ok(())
}

/// Fails unless each disk has room for the directories that moves would copy to it, and
/// `spare_percent` of it stay free. Returns the bytes to copy.
pub fn require_room<'a>(
    moves: impl Iterator<Item = (&'a Path, &'a Path)>,
    reserve: Reserve,
) -> Result<u64> {
    let (mounts, mut by_disk) = (Table::read()?, HashMap::new());
    // A rename crosses neither a mount nor a subvolume.
    let disk_of = |path| {
        (
            mounts.holder(existing(path)).map(|mount| &mount.point),
            existing(path).metadata().ok().map(|it| it.dev()),
        )
    };
    for (from, to) in moves.filter(|(from, to)| from.is_dir() && disk_of(from) != disk_of(to)) {
        // It fails if a file goes while it counts, and prints the sum all the same.
        let counted = std::process::Command::new("du")
            .args(["-sxB1", "--"])
            .arg(from)
            .output();
        let counted = counted
            .map_err(|error| Error::tried("run du", error))?
            .stdout;
        let size = String::from_utf8_lossy(&counted)
            .split('\t')
            .next()
            .and_then(|size| size.parse::<u64>().ok());
        let sum = by_disk.entry(disk_of(to)).or_insert(0);
        *sum += size.ok_or_else(|| Error::new(format!("du cannot measure {}", from.display())))?;
        if *sum > reserve.room(to)? {
            let (size, disk) = (
                output::size(*sum),
                existing(to.parent().unwrap_or(to)).display(),
            );
            return Err(Error::new(format!(
                "the disk of {disk} has no room for {size} of volumes from another disk"
            ))
            .hint("make room there, and type the command again"));
        }
    }
    Ok(by_disk.values().sum())
}

pub fn adopt(volume: &Volume) -> Result<()> {
    if !volume.old.is_file() {
        refuse_users(&volume.old)?;
        move_tree(&volume.old, &volume.new)?;
    }
    let note = format!(
        "`keelson import` has moved this volume to {}.\n",
        volume.new.display()
    );
    files::write(&volume.old, note.as_bytes(), 0o644)
}

/// Whether [`give_back`] will find the volume's data.
pub fn is_here(volume: &Volume) -> bool {
    [
        &volume.old,
        &volume.new,
        &sibling(&volume.old, COPIED),
        &sibling(&volume.new, COPIED),
    ]
    .iter()
    .any(|it| it.is_dir())
}

/// Whether a node's [`folder`] has volumes, or a move of it was cut short. Its hidden entries count
/// only if they hold a file.
pub fn has_data(folder: &Path) -> bool {
    fn has_files(path: &Path) -> bool {
        !path.is_dir()
            || path.is_symlink()
            || files::all_names(path).map_or(true, |names| {
                names.iter().any(|it| has_files(&path.join(it)))
            })
    }
    let is_data = |name: &OsString| {
        !name.as_encoded_bytes().starts_with(b".") || has_files(&folder.join(name))
    };
    sibling(folder, COPIED).exists()
        || files::all_names(folder).map_or(true, |names| names.iter().any(is_data))
}

pub fn give_back(volume: &Volume) -> Result<()> {
    if volume.old.is_file() {
        files::remove(&volume.old)?;
    } else if sibling(&volume.old, COPIED).exists() {
        // The move here was cut short at its last steps.
        move_tree(&volume.old, &volume.new)?;
    }
    move_tree(&volume.new, &volume.old)
}

/// The ending of a copy that is not in its place yet.
const DRAFT: &str = "importing";
/// The ending of a directory whose copy is whole.
const COPIED: &str = "copied";

fn sibling(path: &Path, ending: &str) -> PathBuf {
    path.with_file_name(format!(
        ".{}.{ending}",
        path.file_name().unwrap_or_default().display()
    ))
}

/// Renames a directory, or copies it with all attributes to another file system and then removes
/// it.
pub fn move_tree(from: &Path, to: &Path) -> Result<()> {
    let (draft, copied) = (sibling(to, DRAFT), sibling(from, COPIED));
    let remove = |tree: &Path| {
        run(
            "rm",
            [
                "-rf".as_ref(),
                "--one-file-system".as_ref(),
                tree.as_os_str(),
            ],
            None,
        )
        .map(drop)
    };
    if files::exists(from)? {
        if files::exists(to)? {
            return Err(Error::new(format!(
                "both {} and {} exist",
                from.display(),
                to.display()
            ))
            .hint("move away the one that does not have the data, and type the command again"));
        }
        match Durable.rename(from, to) {
            Err(error) if error.kind() == ErrorKind::CrossesDevices => {}
            renamed => return renamed.map_err(|error| Error::file("move", from, error)),
        }
        remove(&draft)?;
        let options = [
            "--archive",
            "--preserve=xattr",
            "--reflink=auto",
            "--sparse=auto",
        ]
        .map(AsRef::as_ref);
        if let Err(error) = run(
            "cp",
            options
                .into_iter()
                .chain([from.as_os_str(), draft.as_os_str()]),
            None,
        ) {
            return remove(&draft).and(Err(
                error.hint("the volume is unchanged: remove the cause, and type the command again")
            ));
        }
        sync_disk(&draft)?;
        files::rename(from, &copied)?;
    }
    if !files::exists(to)? {
        if !files::exists(&copied)? {
            return Err(Error::new(format!("{} is gone", from.display()))
                .hint("mount its disk, and type the command again"));
        }
        files::rename(&draft, to)?;
    }
    remove(&copied)
}

/// Fails if a container has the directory mounted, which the old cluster's stop has not reached.
fn refuse_users(directory: &Path) -> Result<()> {
    // The private mounts of other services may have copies of the kubelet's, through which nothing
    // writes.
    let shows_it = |mount: &Mount| {
        mount.root.file_name() == directory.file_name()
            && !mount.point.to_string_lossy().contains("/kubelet/")
    };
    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    for process in files::entries(Path::new("/proc")) {
        let table = mounts::parse(&std::fs::read(process.join("mountinfo")).unwrap_or_default());
        let from_outside = |mount: Mount| {
            identity(
                &process
                    .join("root")
                    .join(mount.point.strip_prefix("/").ok()?),
            )
        };
        if table
            .into_iter()
            .filter(shows_it)
            .filter_map(from_outside)
            .any(|it| Some(it) == identity(directory))
        {
            let pid = process.file_name().unwrap_or_default().display();
            return Err(Error::new(format!(
                "the process {pid} still has {} mounted",
                directory.display()
            ))
            .hint("end it, and type the command again"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use keelson_machine::testing::in_a_namespace;

    use super::*;

    const DATA: &str = "mkdir -p $d; echo row >$d/f; ln $d/f $d/g; chown 70:71 $d $d/f; setfattr -n trusted.a -v b $d/f";
    const IS_WHOLE: &str = "[ \"$(cat $d/g) $(stat -c '%u %h' $d/f) $(getfattr --only-values -n trusted.a $d/f)\" = 'row 70 2 b' ]";

    #[test]
    fn a_volume_moves_and_returns_whole_wherever_a_move_was_cut_short() {
        let half = "mkdir new/.v.importing; touch new/.v.importing/part";
        let cuts = [
            format!("d=old/v; {DATA}"),
            format!("d=old/v; {DATA}; {half}"),
            format!("d=old/.v.copied; {DATA}; d=new/.v.importing; {DATA}"),
            format!("mkdir old/.v.copied; d=new/v; {DATA}"),
            format!("d=new/v; {DATA}"),
        ];
        for (cut, is_resumed) in cuts.iter().flat_map(|cut| [(cut, true), (cut, false)]) {
            in_a_namespace(|layout, shell| {
                shell(&format!("mkdir old new; mount -t tmpfs none new; {cut}"));
                let [old, new] = ["old/v", "new/v"].map(|path| layout.root().join(path));
                let volume = Volume {
                    name: "v".to_owned(),
                    old,
                    new,
                };
                if is_resumed {
                    adopt(&volume)
                        .and_then(|()| adopt(&volume))
                        .expect("it moves");
                    shell(&format!(
                        "d=new/v; {IS_WHOLE}; [ -f old/v -a \"$(ls -A old new | xargs)\" = 'new: v old: v' ]"
                    ));
                }
                assert!(is_here(&volume));
                give_back(&volume)
                    .and_then(|()| give_back(&volume))
                    .expect("it returns");
                shell(&format!("d=old/v; {IS_WHOLE}; [ ! -e new/v ]"));
            });
        }
    }

    #[test]
    fn a_disk_without_room_is_named_beforehand_and_is_not_left_full() {
        in_a_namespace(|layout, shell| {
            shell(
                "mkdir -p old new/v; mount -t tmpfs -o size=1m none old; head -c 2M /dev/urandom >new/v/f",
            );
            let [old, new] = ["old/v", "new/v"].map(|path| layout.root().join(path));
            assert!(require_room([(&*new, &*old)].into_iter(), Reserve::default()).is_err());
            assert!(move_tree(&new, &old).is_err());
            shell("[ -z \"$(ls -A old)\" -a -s new/v/f ]");
        });
    }

    #[test]
    fn a_volume_that_is_mounted_or_has_two_copies_stays() {
        in_a_namespace(|layout, shell| {
            shell("mkdir -p old/v new/v pod");
            let [old, new] = ["old/v", "new/v"].map(|path| layout.root().join(path));
            let volume = Volume {
                name: "v".to_owned(),
                old,
                new,
            };
            assert!(adopt(&volume).is_err_and(|error| error.to_string().contains("both")));
            shell("rmdir new/v; mount -t tmpfs none old/v");
            assert!(
                check(
                    &mut vec![volume],
                    Reserve::default(),
                    &mut Report::default()
                )
                .is_err()
            );
        });
    }
}
