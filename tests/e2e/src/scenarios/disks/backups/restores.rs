//! What comes back from a backup with volumes: the cluster on fewer machines, a namespace, a claim
//! and files.

use keelson_harness::{Background, Machine, Result, eventually};
use serde_json::{Value, json};

use super::super::{Site, create, get, in_pod, prepare, start};
use super::{
    assert_fails, assert_says, command, counting_pod, create_claim_on, directory, in_safe, keelson,
    start_counting,
};

/// What the pod finds in its volumes when it starts.
const FIRST: &str = "echo $(cat /data/count | wc -c) $(cat /log/count | wc -c) >/found";

pub fn on_fewer_machines() -> Result<()> {
    let site = Site::new()?;
    let (server, worker) = (site.fleet.machine("server")?, site.fleet.machine("worker")?);
    start(&server, "up")?;
    start(&worker, &server.invitation("worker")?)?;
    prepare(&server)?;
    start_counting(&server, &counting_pod(&site.push("1")?, FIRST), "worker")?;
    create_claim_on(&server, "notes", "node-1")?;
    server.shell(&in_safe(
        &site,
        &format!(
            "mkdir $SAFE; echo sesame >$SAFE/word; echo kept >{}/f",
            directory(&server, "notes")?
        ),
    ))?;
    assert_says(
        &keelson(
            &site,
            &server,
            "backup $SAFE/objects --no-volumes --unencrypted",
        )?,
        "3 volume(s) is left out",
    );

    let before: u64 = in_pod(&server, "db", "wc -c </log/count")?.parse()?;
    let backup = "$SAFE/all --passphrase-file=$SAFE/word";
    keelson(&site, &server, &format!("backup {backup} --max-pause=5m"))?;
    let shown = eventually("the node has measured", || {
        let shown: Value =
            serde_json::from_str(&keelson(&site, &server, "volumes --output=json")?)?;
        Ok(Some(shown["claims"][0].clone())
            .filter(|claim| claim["usedBytes"].as_u64() > Some(0))
            .ok_or("no use is shown")?)
    })?;
    assert!(
        shown["node"] == "worker" && shown["lastBackup"].is_string(),
        "{shown}"
    );
    let line = format!(
        "exec {}",
        command(&site, &server, "ui --no-browser --port=8123")?
    );
    let page = server.within(|| Background::start("sh", &["-c", &line]))?;
    let token = page
        .until("Ctrl-C")?
        .split(['#', '\n'])
        .nth(1)
        .unwrap_or_default()
        .to_owned();
    let url = "127.0.0.1:8123/table?resource=persistentvolumeclaims&namespace=default";
    let table: Value = serde_json::from_str(&server.shell(&format!(
        "curl -sS --noproxy '*' --oauth2-bearer {token} '{url}'"
    ))?)?;
    assert_eq!(
        [&table["columns"][0], &table["rows"][0]["cells"][0]],
        ["Node", "worker"]
    );
    drop((page, server, worker));

    let spare = site.fleet.machine("spare")?;
    let restore = format!("restore {backup} --node-name=spare");
    assert_fails(
        keelson(&site, &spare, &format!("{restore} --move=worker=other")),
        "the cluster has no node other",
    );
    keelson(&site, &spare, &format!("{restore} --move=worker=spare"))?;
    assert_eq!(
        spare.shell(&format!("cat {}/f", directory(&spare, "notes")?))?,
        "kept\n"
    );
    assert_of_one_instant(&spare, "default", before)
}

fn assert_of_one_instant(server: &Machine, namespace: &str, at_least: u64) -> Result<()> {
    let found = eventually("the pod runs", || {
        server.kubectl(&format!("exec db --namespace={namespace} -- grep . /found"))
    })?;
    let counts: Vec<u64> = found.split_whitespace().flat_map(str::parse).collect();
    assert!(
        counts[1] >= at_least && (counts[1]..=counts[1] + 1).contains(&counts[0]),
        "{found} after {at_least}"
    );
    Ok(())
}

pub fn in_parts() -> Result<()> {
    let site = Site::new()?;
    let server = site.fleet.machine("server")?;
    let keelson = |words: &str| keelson(&site, &server, words);
    let text_of = |claim: &str| server.shell(&format!("cat {}/a/f", directory(&server, claim)?));
    start(&server, "up")?;
    prepare(&server)?;
    let image = site.push("1")?;
    start_counting(&server, &counting_pod(&image, FIRST), "node-1")?;
    server.kubectl(
        r#"patch serviceaccount default --patch={"imagePullSecrets":[{"name":"pull"}]}"#,
    )?;
    create(
        &server,
        "services",
        &json!({ "metadata": { "name": "db" }, "spec": { "type": "NodePort", "ports": [{ "port": 1 }] } }),
    )?;
    server.kubectl("create ingress db --rule=db.example/=db:1")?;
    server.kubectl("create rolebinding db --clusterrole=view --serviceaccount=default:default")?;
    create_claim_on(&server, "cache", "node-1")?;
    directory(&server, "cache")?;
    server.kubectl("annotate pvc cache keelson.dev/backup=false")?;
    server.kubectl(&format!("create job seed --image={image} -- true"))?;
    server.kubectl("wait job/seed --for=condition=Complete --timeout=120s")?;
    for object in [
        "PersistentVolumeClaim/db",
        "PersistentVolumeClaim/log",
        "Namespace/default",
    ] {
        apply_as_helm(&site, &server, object, "v1")?;
    }
    in_pod(&server, "db", "mkdir /data/a; echo then >/data/a/f")?;
    assert_says(
        &keelson("backup $SAFE/one --volumes --max-pause=5m --unencrypted")?,
        "1 volume(s) is left out: they have opted out",
    );
    in_pod(&server, "db", "echo now >/data/a/f")?;

    assert_fails(
        keelson("restore $SAFE/one --namespace=default"),
        "the namespace default exists",
    );
    let said = keelson("restore $SAFE/one --namespace=default --as=copy")?;
    assert!(
        said.contains("ingress/db skipped") && said.contains("job/seed skipped"),
        "{said}"
    );
    keelson("restore --start copy")?;
    assert_of_one_instant(&server, "copy", 1)?;
    assert_eq!(text_of("db --namespace=copy")?, "then\n");
    let copied = server
        .kubectl("get pvc/cache rolebinding/db --namespace=copy --output=jsonpath={..phase},{..subjects..namespace}")?;
    assert_eq!(copied, "Pending,copy");
    apply_as_helm(&site, &server, "Namespace/copy", "v2")?;
    server.kubectl("delete namespace copy --wait=false")?;

    let extract = "restore $SAFE/one --claim=default/db --to=$SAFE/files --path=a/f";
    keelson(extract)?;
    assert_eq!(
        server.shell(&in_safe(&site, "ls -A $SAFE/files; cat $SAFE/files/f"))?,
        "f\nthen\n"
    );
    assert_fails(keelson(extract), "exists already");

    let beside = "restore $SAFE/one --claim=default/db --as=old";
    server.shell(&in_safe(&site, "mv $SAFE/keelson-volumes $SAFE/away"))?;
    assert_fails(keelson(beside), "its repository is missing");
    assert_fails(
        keelson("backup verify $SAFE/one"),
        "default/db: its repository is missing",
    );
    server.shell(&in_safe(&site, "mv $SAFE/away $SAFE/keelson-volumes"))?;
    keelson(beside)?;
    assert_eq!(text_of("old")?, "then\n");

    // A restore that a quota would stop changes nothing.
    server.kubectl("create quota none --hard=persistentvolumeclaims=0")?;
    server.kubectl("wait quota/none --for=jsonpath={.status.used} --timeout=120s")?;
    assert_fails(
        keelson("restore $SAFE/one --claim=default/db --as=later"),
        "quota",
    );
    assert_fails(
        keelson("restore $SAFE/one --claim=default/db --as=old --overwrite"),
        "nothing was changed",
    );
    assert!(!server.kubectl("get pv")?.contains("later") && text_of("old")? == "then\n");
    server.kubectl("delete quota none")?;

    assert_fails(
        keelson("restore $SAFE/one --claim=default/db"),
        "the claim default/db exists",
    );
    assert_fails(
        keelson("restore $SAFE/one --claim=default/db --overwrite"),
        "the pod db uses the claim",
    );
    server.kubectl("delete pod db")?;
    let (earlier, log) = (directory(&server, "db")?, directory(&server, "log")?);
    server.shell(&format!("rm -r {log}"))?;
    keelson("restore $SAFE/one --volumes")?;
    server.shell(&format!("test -s {log}/count"))?;
    assert_eq!(text_of("db")?, "now\n");
    keelson("restore $SAFE/one --claim=default/db --overwrite")?;
    eventually("the claim is bound", || {
        let status = get(&server, "persistentvolumeclaims/db")?["status"].take();
        if status["phase"] == "Bound" {
            Ok(())
        } else {
            Err(status.to_string().into())
        }
    })?;
    assert_eq!(
        [text_of("db")?, server.shell(&format!("cat {earlier}/a/f"))?],
        ["then\n", "now\n"]
    );
    server.kubectl("delete pvc log")?;
    assert_says(
        &keelson("restore $SAFE/one --claim=default/log")?,
        "may have newer data than the backup",
    );
    ["db", "log"].iter().try_for_each(|name| {
        apply_as_helm(
            &site,
            &server,
            &format!("PersistentVolumeClaim/{name}"),
            "v2",
        )
    })
}

/// Sets a label of `KIND/NAME` by server-side apply, which fails if another manager has it.
fn apply_as_helm(site: &Site, server: &Machine, object: &str, chart: &str) -> Result<()> {
    let ((kind, name), file) = (
        object.split_once('/').ok_or("no kind")?,
        site.directory.path().join("applied.json"),
    );
    let object = json!({ "apiVersion": "v1", "kind": kind, "metadata": { "name": name, "labels": { "helm.sh/chart": chart } } });
    std::fs::write(&file, object.to_string())?;
    server
        .kubectl(&format!(
            "apply --server-side --field-manager=helm --filename={}",
            file.display()
        ))
        .map(drop)
}
