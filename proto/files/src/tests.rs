//! What shows without a power cut. The scenario `power-cuts` shows the rest.

use super::*;

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).expect("a directory");
    let mut names: Vec<_> = entries
        .map(|entry| entry.expect("listed").file_name().display().to_string())
        .collect();
    names.sort();
    names
}

fn mode(path: &Path) -> u32 {
    path.metadata().expect("it is there").mode() & 0o7777
}

#[test]
fn a_draft_has_its_mode_at_once_and_shows_only_when_it_is_committed() -> io::Result<()> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("file");
    Durable.write(&path, b"old", 0o666)?;
    assert_eq!(mode(&path), 0o666);
    let mut draft = Durable.draft(&path, 0o600)?;
    assert_eq!(mode(draft.path()), 0o600);
    draft.write_all(b"given up")?;
    drop(draft);
    assert_eq!(
        (read(&path)?, names(directory.path())),
        (b"old".into(), vec!["file".to_owned()])
    );
    let mut draft = Durable.draft(&path, 0o600)?;
    draft
        .write_all(b"ne")
        .and_then(|()| draft.write_all(b"w"))?;
    draft.commit()?;
    assert_eq!((read(&path)?, mode(&path)), (b"new".into(), 0o600));
    Ok(())
}

#[test]
fn a_file_that_is_right_stays() -> io::Result<()> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("file");
    Durable.write(&path, b"text", 0o600)?;
    let first = File::open(&path)?;
    Durable.write(&path, b"text", 0o600)?;
    assert_eq!(first.metadata()?.nlink(), 1);
    Durable.write(&path, b"text", 0o644)?;
    assert_eq!(first.metadata()?.nlink(), 0);
    Ok(())
}

#[test]
fn the_drafts_of_dead_writers_go_and_those_of_living_ones_stay() -> io::Result<()> {
    let directory = tempfile::tempdir()?;
    let living = Volatile.draft(&directory.path().join("slow"), 0o600)?;
    for number in 1..4 {
        fs::write(
            directory.path().join(format!(".keelson-draft-{number}")),
            "left by a crash",
        )?;
    }
    Volatile.write(&directory.path().join("other"), b"x", 0o600)?;
    assert_eq!(names(directory.path()), [".keelson-draft-0", "other"]);
    assert!(is_draft(".keelson-draft-0") && !is_draft("other"));
    living.commit()?;
    assert_eq!(names(directory.path()), ["other", "slow"]);
    Ok(())
}

#[test]
fn writers_of_one_directory_never_mix_their_files() -> io::Result<()> {
    let directory = tempfile::tempdir()?;
    std::thread::scope(|scope| {
        for writer in 0..8u8 {
            let (own, shared) = (
                directory.path().join(writer.to_string()),
                directory.path().join("shared"),
            );
            scope.spawn(move || {
                for length in 1..200 {
                    let content = vec![writer; length];
                    Volatile.write(&own, &content, 0o600).expect("written");
                    assert_eq!(read(&own).expect("whole"), content);
                    Volatile.write(&shared, &content, 0o600).expect("written");
                    read(&shared).expect("whole");
                }
            });
        }
    });
    assert_eq!(names(directory.path()).len(), 9);
    Ok(())
}

#[test]
fn a_changed_byte_is_noticed_also_in_a_file_of_an_earlier_release() -> io::Result<()> {
    // /tmp may be a tmpfs, which has had such attributes only since Linux 6.6.
    let directory = tempfile::tempdir_in("/var/tmp")?;
    let path = directory.path().join("file");
    fs::write(&path, "slot 1")?;
    assert_eq!(read(&path)?, b"slot 1");
    add_checksum(&path)?;
    for damaged in ["slot 3", "slot", "", "\0\0\0\0\0\0"] {
        fs::write(&path, damaged)?;
        add_checksum(&path)?;
        assert_eq!(
            read(&path).map_err(|error| error.kind()),
            Err(ErrorKind::InvalidData),
            "{damaged:?}"
        );
        assert_eq!(
            read_editable(&path).is_err(),
            damaged.len() == "slot 1".len(),
            "{damaged:?}"
        );
    }
    fs::write(&path, "slot 2")?;
    Durable.write(&path, b"slot 2", mode(&path))?;
    assert_eq!(read(&path)?, b"slot 2");
    Ok(())
}

#[test]
fn directories_are_created_renamed_and_removed() -> io::Result<()> {
    let top = tempfile::tempdir()?;
    let at = |path: &str| top.path().join(path);
    assert_eq!(
        Durable
            .write(&at("a/b/file"), b"", 0o600)
            .map_err(|error| error.kind()),
        Err(ErrorKind::NotFound)
    );
    Durable.create_directory(&at("a/b"), 0o777)?;
    Durable.create_directory(&at("a/b"), 0o700)?;
    assert_eq!((mode(&at("a")), mode(&at("a/b"))), (PARENTS, 0o777));
    Durable.write(&at("a/b/file"), b"x", 0o600)?;
    assert!(Durable.create_directory(&at("a/b/file"), 0o700).is_err());
    Durable.rename(&at("a/b/file"), &at("moved"))?;
    Durable
        .remove(&at("a"))
        .and_then(|()| Durable.remove(&at("a")))?;
    assert_eq!(names(top.path()), ["moved"]);
    Ok(())
}
