//! Runs the commands of `docs/tutorial.md` as they stand in the page, and compares their output with what the page shows.
//!
//! Two things differ from a reader's run: the images come from the test's registry, and everything happens in a namespace of its own.

use super::World;
use crate::harness::{Kubectl, Result, Scenario, eventually, program, run};

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::beside("tutorial", tutorial)];

const PAGE: &str = include_str!("../../../docs/tutorial.md");
const NAMESPACE: &str = "tutorial";
/// The shared cluster is created and removed by the scenarios `up` and `purge`.
const RUN_BY_OTHER_SCENARIOS: [&str; 2] = ["sudo keelson up", "sudo keelson down --purge"];
/// The page's images, and their stand-ins in the registry.
const IMAGES: [(&str, &str); 2] = [("nginx:1.28-alpine", "nginx:1"), ("nginx:1.29-alpine", "nginx:2")];
/// Blocks with these commands only read. A reader is slower than the cluster; the test is not, so it repeats them.
const READS: [&str; 5] = ["kubectl get ", "kubectl logs ", " wget ", "curl ", "keelson trace "];

/// A block of commands, and the output that the page shows after it.
struct Step {
    commands: &'static str,
    shown: &'static str,
}

fn steps() -> Result<Vec<Step>> {
    let mut steps: Vec<Step> = Vec::new();
    for block in PAGE.split("```").skip(1).step_by(2) {
        match (block.split_once('\n'), steps.last_mut()) {
            (Some(("text", shown)), Some(step)) => step.shown = shown,
            (Some(("sh", commands)), _) => steps.push(Step { commands: commands.trim_end(), shown: "" }),
            _ => return Err(format!("expected commands (sh) or their output (text), found: {block}").into()),
        }
    }
    Ok(steps)
}

/// Shell functions that direct the page's commands at the shared cluster.
fn prelude(world: &World) -> Result<String> {
    let kubectl = Kubectl::programs().into_iter().next().ok_or("KUBECTLS names no kubectl")?;
    let (kubeconfig, keelson) = (world.cluster.configuration().join("admin.kubeconfig"), program("keelson")?);
    Ok(format!(
        "export KUBECONFIG='{}' KEELSON_ROOT='{}' no_proxy='*'\n\
         sudo() {{ \"$@\"; }}\n\
         kubectl() {{ timeout 180 '{}' --namespace={NAMESPACE} \"$@\"; }}\n\
         keelson() {{ '{}' \"$@\" --namespace={NAMESPACE}; }}\n",
        kubeconfig.display(),
        world.cluster.root().display(),
        kubectl.display(),
        keelson.display()
    ))
}

/// Words with digits (ages, versions, addresses) may differ from the page. All others must be printed.
fn run_and_compare(script: &str, step: &Step) -> Result<()> {
    let output = run("bash", &["-euc", script], None)?;
    if !output.succeeded() {
        return Err(format!("{}\nfailed: {}{}", step.commands, output.stdout, output.stderr).into());
    }
    let mut fixed_words = step.shown.split_whitespace().filter(|word| !word.contains(|c: char| c.is_ascii_digit()));
    match fixed_words.find(|word| output.stdout.split_whitespace().all(|printed| printed != *word)) {
        Some(word) => Err(format!("{}\ndid not print {word:?}, but:\n{}", step.commands, output.stdout).into()),
        None => Ok(()),
    }
}

fn tutorial(world: &World) -> Result<()> {
    let kubectl = world.namespace(NAMESPACE)?;
    let (prelude, steps) = (prelude(world)?, steps()?);
    assert!(steps.iter().any(|step| !step.shown.is_empty()), "the page shows no output to compare with");
    for step in steps.iter().filter(|step| !RUN_BY_OTHER_SCENARIOS.contains(&step.commands)) {
        let mut script = format!("{prelude}{}\n", step.commands);
        for (public, stand_in) in IMAGES {
            script = script.replace(public, &world.image(stand_in)?);
        }
        if READS.iter().any(|read| step.commands.contains(read)) {
            eventually("a command of the tutorial prints what the page shows", || run_and_compare(&script, step))?;
        } else {
            run_and_compare(&script, step)?;
        }
    }
    let left = kubectl.run("get deployments,services,persistentvolumeclaims --output=name")?;
    assert_eq!(left.trim(), "", "the tutorial does not clean up");
    Ok(())
}
