//! A sender and a receiver on real files, joined by a socket.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;

use keelson_volumes::copier::{TOP, frame};
use prost::Message as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::protocol::{Checksummer, Message, Reply};
use super::sender::{Changes, Sender};
use super::{Departure, Transit, receiver};
use crate::entry::Entry;
use crate::untrusted::Handle;

/// Prints all that a pod could tell about the files, by other programs than ours.
const DESCRIBE: &str = "find . -printf '%p %y %m %U %G %n %T@ %l\n' | sort; find . -type f -size -9M -exec md5sum {} + | sort; \
    find . -print0 | sort -z | xargs -0 getfattr -hd -m-";

fn shell(directory: &Path, script: &str) -> String {
    let output = std::process::Command::new("bash")
        .args(["-ec", script])
        .current_dir(directory)
        .output()
        .expect("bash runs");
    assert!(
        output.status.success(),
        "{script}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Runs `send` against a receiver of the volume `v` in `folder`.
fn with_receiver<T>(
    folder: &Path,
    reserve: u64,
    send: impl FnOnce(&UnixStream) -> io::Result<T>,
) -> io::Result<T> {
    let (near, far) = UnixStream::pair()?;
    std::thread::scope(move |scope| {
        scope.spawn(move || {
            receiver::serve(
                &far,
                folder,
                "v",
                &Transit::new(folder).workspace(),
                receiver::Room::Disk(reserve),
            )
        });
        send(&near)
    })
}

/// Runs the scripts in a volume, with a pass between each two, and checks that the target gets the
/// final state.
fn moved(scripts: &[String]) -> io::Result<tempfile::TempDir> {
    let (source, target) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let volume = source.path().join("v");
    std::fs::create_dir(&volume)?;
    with_receiver(target.path(), 0, |peer| {
        let mut sender = Sender::begin(source.path(), "v", Changes::Files, peer, &|_, _| Ok(()))?;
        for script in scripts {
            sender.pass()?;
            shell(&volume, script);
        }
        sender.finish(7)
    })?;
    Transit::new(target.path()).activate("v", 6)?;
    assert!(
        !target.path().join("v").exists(),
        "a copy is in use before the cluster has chosen it"
    );
    Transit::new(target.path()).activate("v", 7)?;
    assert_eq!(
        shell(&target.path().join("v"), DESCRIBE),
        shell(&volume, DESCRIBE),
        "{scripts:#?}"
    );
    Ok(target)
}

#[test]
fn every_kind_of_file_arrives_as_it_is() -> io::Result<()> {
    let first = r"mkdir -p a/b $'odd\n\xff'; head -c 99999 /dev/urandom >a/f; ln a/f g; ln -s /etc/passwd s; ln -P s s2; mkfifo p; touch empty
        mknod null c 1 3; chown 999:5 a/f .; chmod 4750 g; chmod 700 .; setfattr -n user.k -v v a g; truncate -s 1T sparse; echo end >>sparse";
    let same_size_and_time =
        "touch -r g time; printf x | dd of=g conv=notrunc; touch -r time g; mv a c";
    let target = moved(&[first, same_size_and_time].map(str::to_owned))?;
    assert_eq!(
        shell(target.path(), "tail -c 4 v/sparse; du -m v/sparse"),
        "end\n1\tv/sparse\n"
    );
    Ok(())
}

#[test]
fn any_changes_between_passes_arrive() -> io::Result<()> {
    let mut random = StdRng::seed_from_u64(84);
    let mut change = || {
        let [one, other] = [(); 2].map(|()| random.random_range(0..4));
        let [offset, length] = [(); 2].map(|()| random.random_range(1..90_000));
        let command = match random.random_range(0..10) {
            0 => format!("truncate -s {offset} {one}"),
            1 | 2 => format!("fallocate -p -o {offset} -l {length} {one}"),
            3 => format!("mv {one} {other}"),
            4 => format!("ln -f {one} {other}"),
            5 => format!("rm {one}"),
            _ => format!(
                "dd if=/dev/urandom of={one} bs={length} count=1 seek={offset} oflag=seek_bytes conv=notrunc"
            ),
        };
        command + " || true\n"
    };
    for _ in 0..12 {
        moved(&[(); 4].map(|()| [(); 8].map(|()| change()).concat()))?;
    }
    Ok(())
}

#[test]
fn a_target_without_room_or_with_other_data_refuses() -> io::Result<()> {
    let (source, target) = (tempfile::tempdir()?, tempfile::tempdir()?);
    shell(source.path(), "mkdir v");
    for (folder, reserve, why) in [
        (&target, u64::MAX, "has room for 0 B"),
        (&source, 0, "exists already"),
    ] {
        let begun = with_receiver(folder.path(), reserve, |peer| {
            Sender::begin(source.path(), "v", Changes::Files, peer, &|_, _| Ok(())).map(drop)
        });
        assert!(
            begun.is_err_and(|error| error.to_string().contains(why)),
            "{why}"
        );
    }
    Ok(())
}

#[test]
fn a_wrong_block_or_a_path_through_a_symlink_is_never_committed() -> io::Result<()> {
    let (samples, target) = (tempfile::tempdir()?, tempfile::tempdir()?);
    shell(
        samples.path(),
        "mkdir outside; ln -s $PWD/outside link; printf x >file",
    );
    let entry = |file, sample: &str, path: &str| {
        let handle = Handle::open_unfollowed(&samples.path().join(sample)).expect("a sample");
        (
            Message::Entry { file },
            Entry::read(&handle, &Path::new(TOP).join(path))
                .expect("an entry")
                .encode_to_vec(),
        )
    };
    for (byte, path, is_accepted) in [
        (b"x", "f", true),
        (b"y", "f", false),
        (b"x", "link/f", false),
        (b"x", "../f", false),
    ] {
        let messages = [
            (
                Message::Begin {
                    total: 0,
                    key: [1; 16],
                },
                vec![],
            ),
            (
                Message::Data {
                    file: 1,
                    offset: 0,
                    checksum: Checksummer::new(&[1; 16]).sum(b"x"),
                },
                byte.to_vec(),
            ),
            (Message::Verify, vec![]),
            entry(2, "outside", ""),
            entry(3, "link", "link"),
            entry(1, "file", path),
            (
                Message::Commit {
                    generation: rand::random(),
                },
                vec![],
            ),
        ];
        let outcome = with_receiver(target.path(), 0, |peer| {
            messages
                .iter()
                .try_for_each(|(message, payload)| frame::write(peer, message, &[payload]))?;
            (0..3).try_for_each(|_| frame::read::<Reply>(peer)?.0.map_err(io::Error::other))
        });
        assert_eq!(outcome.is_ok(), is_accepted, "{path}: {outcome:?}");
        assert_eq!(shell(samples.path(), "ls outside"), "");
    }
    Ok(())
}

#[test]
fn the_old_copy_goes_only_after_the_switch_and_its_name_says_where_to() -> io::Result<()> {
    let folder = tempfile::tempdir()?;
    let (transit, departure) = (
        Transit::new(folder.path()),
        Departure {
            generation: 7,
            to: "b".to_owned(),
        },
    );
    shell(
        folder.path(),
        "for d in v .moves/{incoming@earlier@1,arrived@w@3}; do mkdir -p $d; touch $d/f; done",
    );
    let backup = crate::walk::Walk::new(&folder.path().join("v"))?;
    transit.leave("v", "uid", &departure)?;
    let after_sweep = |generation| {
        transit
            .sweep(|_| generation)
            .map(|()| shell(folder.path(), "cd .moves; echo */*"))
    };
    assert_eq!(after_sweep(Some(3))?, "arrived@w@3/f left@v@7@uid@b/f\n");
    assert_eq!(after_sweep(None)?, "arrived@w@3/f\n");
    assert_eq!(
        shell(
            folder.path(),
            "cd .retired; echo *@moved@released@v/f | wc -w; ls *@v"
        ),
        "1\nf\n"
    );
    assert!(
        backup.last().is_some_and(|last| last.is_err()),
        "a backup takes the emptied copy for the volume"
    );
    assert_eq!(transit.departure("v", "uid", 0)?, Some(departure));
    assert_eq!(
        [
            transit.departure("v", "uid", 7)?,
            transit.departure("v", "another", 0)?
        ],
        [None, None]
    );
    assert_eq!(after_sweep(Some(8))?, "*/*\n");
    Ok(())
}
