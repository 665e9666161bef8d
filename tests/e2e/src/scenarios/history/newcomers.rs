//! A right to read Secrets does not reach back to values that were gone before it began.

use keelson_harness::Result;

use super::World;
use super::commands::{has, keelson, refused};

/// The words `first-word` and `second-word` in Base64.
const FIRST: &str = "Zmlyc3Qtd29yZA==";
const SECOND: &str = "c2Vjb25kLXdvcmQ=";
const ROBOT: &str = "--as=system:serviceaccount:history-secrets:default";
const MEMBER: &str = "--as=gil --as-group=team";

pub fn read_no_earlier_secret(world: &World) -> Result<()> {
    let kubectl = world.namespace("history-secrets")?;
    let run = |who: &str, words: &str| {
        keelson(
            world,
            &words.replacen(' ', &format!(" -n history-secrets {who} "), 1),
        )
    };
    let subjects = "--user=olga --group=team --serviceaccount=history-secrets:default";
    kubectl.run(&format!(
        "create rolebinding team --clusterrole=edit {subjects}"
    ))?;
    kubectl.run("create role reader --verb=get,list --resource=configmaps")?;
    kubectl.run("create rolebinding reader --role=reader --user=rita")?;
    for name in ["deleted", "replaced", "steady", "own"] {
        kubectl.run(&format!(
            "create secret generic {name} --from-literal=key=first-word"
        ))?;
    }
    let then = jiff::Timestamp::now();
    kubectl.run("delete secret deleted")?;
    kubectl.run(r#"patch secret replaced -p {"stringData":{"key":"second-word"}}"#)?;

    // Nina is added to a binding that is older than the Secrets, and Rita's role gains a rule.
    kubectl.run("set subject rolebinding team --user=nina")?;
    let secrets = r#"[{"op":"add","path":"/rules/0/resources/-","value":"secrets"}]"#;
    kubectl.run(&format!("patch role reader --type=json -p {secrets}"))?;
    let earlier = |who: &str| {
        run(
            who,
            &format!("at {then} -- KUBECTL get secrets --field-selector=type=Opaque -o name"),
        )
    };
    for who in ["--as=nina", "--as=rita", MEMBER, ROBOT] {
        for name in ["deleted", "replaced"] {
            let shown = run(who, &format!("history secret/{name} --show-secrets"))?;
            assert!(
                !shown.contains(FIRST) && !shown.contains("first-word"),
                "{who}: {shown}"
            );
        }
        let shown = run(who, "history secrets --since=1h --show-secrets -o json")?;
        assert_eq!(
            shown.matches(FIRST).count(),
            2,
            "{who} sees only the two present values: {shown}"
        );
        assert_eq!(earlier(who)?, "secret/own\nsecret/steady\n", "{who}");
        refused(
            run(who, "undelete secret/deleted"),
            "ask a cluster administrator",
        );
        has(
            &run(
                who,
                &format!(
                    "at {} -- KUBECTL get secret replaced -o yaml",
                    jiff::Timestamp::now()
                ),
            )?,
            &[SECOND],
        );
    }

    // A value counts as the reader's if it was still there when the right began, or if the reader
    // has deleted it.
    kubectl.run("delete secret steady")?;
    kubectl.run(&format!("{MEMBER} delete secret own"))?;
    assert_eq!(earlier("--as=nina")?, "secret/own\nsecret/steady\n");
    assert_eq!(earlier(MEMBER)?, "secret/own\n");
    assert_eq!(earlier(ROBOT)?, "");
    for (who, name) in [
        ("--as=olga", "deleted"),
        ("--as=nina", "steady"),
        (MEMBER, "own"),
    ] {
        run(who, &format!("undelete secret/{name}"))?;
        assert_eq!(
            kubectl.get(&format!("secret {name}"))?["data"]["key"],
            FIRST
        );
    }
    Ok(())
}
