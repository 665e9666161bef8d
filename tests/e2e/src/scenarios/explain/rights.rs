//! A user who may read one namespace learns nothing about another, or about nodes; and an archive
//! for a bug report has no secrets. It needs the quick situations.

use keelson_harness::{Result, eventually, run as run_program};

use super::{World, keelson, report};

const OWN: &str = "broken-too-much-cpu";
const OTHER: &str = "broken-crash";

pub fn run(world: &World) -> Result<()> {
    let kubectl = world.kubectl()?.within(OWN);
    kubectl.run("create rolebinding reader --clusterrole=view --user=reader")?;
    let node = kubectl.get("nodes")?["items"][0]["metadata"]["name"]
        .as_str()
        .ok_or("a node")?
        .to_owned();
    let ask = |words: &str| keelson(world, &format!("{words} --as=reader"), None);
    for words in [
        "why",
        "why deployment/web",
        "trace deployment/web",
        "plan delete deployment/web",
    ] {
        for format in ["text", "json"] {
            let output = ask(&format!("{words} -n {OWN} -o {format}"))?;
            assert!(
                output.succeeded() && output.stdout.contains("web"),
                "{words}: {output:?}"
            );
            assert!(
                ![OTHER, "twin-", &node, "is free"]
                    .iter()
                    .any(|it| output.stdout.contains(it)),
                "{words}: {}",
                output.stdout
            );
        }
    }
    let elsewhere = [
        "why",
        "why deployment/web",
        "why deployment/none",
        "trace deployment/web",
        "plan delete deployment/web",
    ];
    let of_cluster = [
        "why node/",
        "plan drain ",
        "plan lose ",
        "plan delete node/",
    ]
    .map(|words| format!("{words}{node}"));
    for words in elsewhere
        .map(|words| format!("{words} -n {OTHER}"))
        .into_iter()
        .chain(of_cluster)
    {
        let output = ask(&words)?;
        assert!(
            output.stdout.is_empty() && output.stderr.contains("forbidden"),
            "{words}: {output:?}"
        );
    }
    let manifest = "{apiVersion: v1, kind: ConfigMap, metadata: {name: new}}";
    let applied = report(
        world,
        &format!("plan apply -f - -n {OWN} --as=reader"),
        Some(manifest),
    )?;
    assert_eq!(applied["effects"][0]["type"], "Rejected", "{applied:#}");

    for (namespace, error) in [(OWN, "Insufficient cpu"), ("broken-wrong-tag", "not found")] {
        eventually("the failed step", || {
            let timeline =
                keelson(world, &format!("trace -n {namespace} deployment/web"), None)?.stdout;
            let is_marked = timeline
                .lines()
                .any(|line| line.contains('✗') && line.contains(error));
            if is_marked {
                Ok(())
            } else {
                Err(timeline.into())
            }
        })?;
    }
    support(world)
}

fn support(world: &World) -> Result<()> {
    let file = world
        .cluster
        .root()
        .join("support.tar.gz")
        .display()
        .to_string();
    world
        .kubectl()?
        .within(OWN)
        .run("create secret generic db --from-literal=password=hunter2")?;
    world
        .cluster
        .keelson("support", std::slice::from_ref(&file))?;
    let names = run_program("tar", &["--list", "--file", &file], None)?.stdout;
    for name in [
        "version.txt",
        "cluster/why.txt",
        "cluster/pods.txt",
        "machine/status.txt",
        "machine/config.txt",
        "logs/apiserver.log",
    ] {
        assert!(names.contains(name), "{names}");
    }
    let text = run_program("tar", &["--extract", "--to-stdout", "--file", &file], None)?.stdout;
    assert!(text.contains("configmap/shop-settings does not exist"));
    for secret in ["hunter2", "aHVudGVyMg", "PRIVATE KEY", "LS0tLS1CRUdJTi"] {
        assert!(!text.contains(secret), "{secret}");
    }
    Ok(())
}
