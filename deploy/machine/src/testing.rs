//! For the tests of this crate and of `keelson`.

use nix::sched::{CloneFlags, unshare};

use crate::cluster::Layout;

/// Runs `test` on a tmpfs in a mount namespace of its own. Its second argument runs a script there.
pub fn in_a_namespace(test: impl FnOnce(&Layout, &dyn Fn(&str)) + Send) {
    let root = tempfile::tempdir().expect("a directory");
    let shell = |script: &str| {
        let ran = std::process::Command::new("sh")
            .args(["-ec", script])
            .current_dir(root.path())
            .status();
        assert!(ran.expect("a shell").success(), "{script}");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            unshare(CloneFlags::CLONE_NEWNS).expect("run as root");
            shell("mount --make-rprivate /; mount -t tmpfs none $PWD; mount --make-shared $PWD");
            test(&Layout::new(root.path()), &shell);
        });
    });
}
