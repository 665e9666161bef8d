//! A machine is lost, and another becomes the same cluster from one file.

use std::fs;

use keelson_harness::{Fleet, Result, busybox, eventually, run};

use super::{
    IMAGE, MARKED, SECRETS, assert_refused, call, container_after, create_marked_secret,
    load_image, path, start_pod, store_holds,
};

pub fn restored_on_a_bare_machine() -> Result<()> {
    let fleet = Fleet::new()?;
    let (mut lost, bare) = (fleet.machine("alpha")?, fleet.machine("beta")?);
    lost.up()?;
    load_image(&lost)?;
    let container = start_pod(&lost, "node-1")?;
    create_marked_secret(&lost, "kept")?;
    assert!(
        !store_holds(&lost, MARKED)?,
        "a new cluster encrypts Secrets"
    );

    let [file, cut, shelf, full, right, wrong] =
        ["all.backup", "cut", "shelf", "full", "right", "wrong"].map(|name| path(&lost, name));
    fs::write(&right, "open sesame\n")?;
    fs::write(&wrong, "open barley\n")?;
    assert_refused(lost.keelson("images", &["load", &right]), "no whole tar");
    lost.keelson(
        "backup",
        &[&shelf, "--every=1s", "--keep=2", "--unencrypted"],
    )?;
    lost.keelson("backup", &[&file, "--passphrase-file", &right])?;
    assert_refused(
        lost.keelson("backup", &[&file, "--unencrypted"]),
        "exists already",
    );
    assert_refused(lost.keelson("restore", &[&file]), "there is a cluster");
    lost.within(|| {
        run(
            "mount",
            &["--mkdir", "-t", "tmpfs", "-o", "size=4k", "none", &full],
            None,
        )
    })?;
    assert_refused(
        lost.keelson("backup", &[&format!("{full}/all.backup"), "--unencrypted"]),
        "make room",
    );
    assert_eq!(
        lost.within(|| Ok(fs::read_dir(&full)?.count()))?,
        0,
        "no half of a backup stays"
    );
    eventually("automatic backups replace the oldest", || {
        let shown = lost.keelson("backup", &[])?;
        if shown.matches("Z.volumes.backup").count() == 2 && !shown.contains("_00000001_") {
            Ok(())
        } else {
            Err(shown.into())
        }
    })?;
    lost.power_cut()?;

    let whole = fs::read(&file)?;
    fs::write(&cut, &whole[..whole.len() - 1])?;
    assert_refused(bare.keelson("restore", &[&file]), "give --passphrase-file");
    assert_refused(
        bare.keelson("restore", &[&file, "--passphrase-file", &wrong]),
        "passphrase is wrong",
    );
    assert_refused(
        bare.keelson("restore", &[&cut, "--passphrase-file", &right]),
        "damaged",
    );
    assert_refused(bare.keelson("restore", &[&right]), "not made by");
    // As a power cut in a restore leaves it.
    fs::create_dir_all(path(&bare, "var/lib/keelson/restoring/root/etc"))?;
    assert_refused(bare.keelson("up", &[]), "a restore was cut short");

    let archive = path(&bare, "var/lib/keelson/images/offline.tar");
    fs::create_dir_all(path(&bare, "var/lib/keelson/images"))?;
    fs::write(&archive, busybox()?.as_oci_layout(IMAGE)?)?;
    // pzstd writes several frames, with skippable frames between them.
    assert!(run("pzstd", &["-1", "--rm", &archive], None)?.succeeded());
    bare.keelson("restore", &[&file, "--passphrase-file", &right])?;
    container_after(&bare, &container)?;
    // This uses the kubeconfig of the lost machine, which names the loopback address.
    eventually("the pod is reached", || {
        bare.within(|| lost.cluster.kubectl()?.run("exec steady -- true"))
    })?;
    assert_eq!(
        fs::read(path(&bare, "etc/keelson/pki/sa.key"))?,
        fs::read(path(&lost, "etc/keelson/pki/sa.key"))?
    );
    assert_eq!(
        call(&bare, "GET", &format!("{SECRETS}/kept"), None)?["data"]["password"],
        MARKED
    );
    assert!(
        bare.keelson("backup", &[])?
            .contains("Every 1s with volumes"),
        "the schedule is restored too"
    );
    Ok(())
}
