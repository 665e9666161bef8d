//! The sandbox in which `deploy/test` runs the tests.

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use keelson_harness::{Result, eventually, run};

use crate::top;

#[test]
fn a_killed_sandbox_takes_its_daemons_along_and_the_next_removes_its_files() -> Result<()> {
    let sandbox = top().join("tests/sandbox");
    let script = "setsid sleep infinity & mkdir $TMPDIR/disk; mount -t tmpfs none $TMPDIR/disk; echo $TMPDIR; wait";
    let mut first = Command::new(&sandbox)
        .args(["sh", "-ec", script])
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(first.stdout.take().ok_or("standard output was piped")?).lines();
    let directory = PathBuf::from(lines.next().ok_or("it printed nothing")??);

    assert_eq!(
        run(&sandbox, &["pgrep", "sleep"], None)?.code,
        1,
        "another sandbox sees its processes"
    );
    assert!(
        directory.exists(),
        "another sandbox has removed the files of one that lives"
    );

    first.kill()?;
    first.wait()?;
    // The daemon holds the pipe for as long as it runs.
    assert!(lines.next().is_none());
    eventually("its files are removed", || {
        assert!(run(&sandbox, &["true"], None)?.succeeded());
        if directory.exists() {
            Err("they are left".into())
        } else {
            Ok(())
        }
    })
}
