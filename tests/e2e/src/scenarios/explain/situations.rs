//! The situations in `tests/data`: `keelson why` names the cause first, and finds nothing on the
//! healthy twin.

use std::time::Duration;

use keelson_harness::{Result, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::{World, items, keelson, report};

pub const IN_STATUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../data/situations.txt");
pub const OBSERVED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../data/observations.txt");
const SHORTHANDS: [(&str, &str); 5] = [
    (
        "VISIT",
        r#""timeout 3 wget -qO- --header 'Host: NAMESPACE.test' $NODE/hostname""#,
    ),
    (
        "REPEAT",
        r#"IMAGE, env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}], command: [sh, -c, 'while sleep 0.5; do eval "$0"; done']"#,
    ),
    ("IDLE", r#"IMAGE, command: [sleep, "9999"]"#),
    ("WEB", r#"IMAGE, command: [httpd, -f, -p, "80", -h, /etc]"#),
    ("IMAGE", r#"name: c, image: "REGISTRY/busybox:1""#),
];
/// Between two polls. Each is a process.
const PAUSE: Duration = Duration::from_secs(1);

struct Variant {
    namespace: String,
    is_broken: bool,
    text: String,
}

impl Variant {
    fn new(name: &str, text: &str, is_broken: bool, words: [(&str, &str); 2]) -> Variant {
        let namespace = format!("{}-{name}", if is_broken { "broken" } else { "twin" });
        let mut parts = text.split("[[");
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (choice, rest) = part.split_once("]]").expect("a choice has an end");
            let (broken, healthy) = choice.split_once('|').expect("a choice has two sides");
            text.extend([if is_broken { broken } else { healthy }, rest]);
        }
        let words = SHORTHANDS
            .into_iter()
            .chain(words)
            .chain([("NAMESPACE", &*namespace)]);
        let text = words.fold(text, |text, (word, meaning)| text.replace(word, meaning));
        Variant {
            namespace,
            is_broken,
            text,
        }
    }

    fn all(&self, key: &str) -> impl Iterator<Item = &str> {
        self.text
            .lines()
            .filter_map(move |line| Some(line.strip_prefix(key)?.strip_prefix(':')?.trim()))
    }

    fn one(&self, key: &str) -> &str {
        self.all(key).next().unwrap_or_default()
    }

    fn manifest(&self) -> String {
        let object = |line: &str| {
            if line.starts_with('{') {
                return Some(line.to_owned());
            }
            let ((kind, name), spec) = line
                .split_once(": ")
                .and_then(|(head, spec)| Some((head.split_once(' ')?, spec)))?;
            let (labels, given) = (format!("{{app: {name}}}"), spec);
            let spec = format!("{{terminationGracePeriodSeconds: 0, {given}}}");
            Some(match kind {
                "service" => format!(
                    "{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {{selector: {labels}, ports: [{{{given}}}]}}}}"
                ),
                "ingress" => format!(
                    "{{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {{name: {name}, {given}}}, spec: {{rules: [{{host: {}.test, \
                     http: {{paths: [{{path: /, pathType: Prefix, backend: {{service: {{name: {name}, port: {{number: 80}}}}}}}}]}}}}]}}}}",
                    self.namespace
                ),
                "pod" => {
                    format!(
                        "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}, labels: {labels}}}, spec: {spec}}}"
                    )
                }
                _ => format!(
                    "{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: {name}}}, \
                     spec: {{selector: {{matchLabels: {labels}}}, template: {{metadata: {{labels: {labels}}}, spec: {spec}}}}}}}"
                ),
            })
        };
        self.text
            .lines()
            .filter_map(object)
            .flat_map(|object| ["---\n".to_owned(), object, "\n".to_owned()])
            .collect()
    }

    fn check(&self, world: &World) -> Result<()> {
        let question = format!("why -n {} {}", self.namespace, self.one("ask"));
        let found = report(world, &question, None)?;
        let (reason, texts) = self
            .one("cause")
            .split_once("; ")
            .ok_or("a cause has a reason and a text")?;
        let is_right = match self.is_broken {
            true => found["causes"][0]["reason"] == reason,
            false => {
                found["healthy"] == true
                    && found["state"]
                        .as_str()
                        .is_some_and(|state| has_settled(state, self.one("twin")))
            }
        };
        if !is_right {
            return Err(format!("keelson {question}: {found:#}").into());
        }
        let text = if self.is_broken {
            keelson(world, &question, None)?.stdout
        } else {
            String::new()
        };
        if let Some(lacking) = texts
            .split("; ")
            .find(|wanted| self.is_broken && !text.contains(wanted))
        {
            return Err(format!("keelson {question} does not say {lacking:?}:\n{text}").into());
        }
        let overview = report(world, &format!("why -n {}", self.namespace), None)?;
        let reasons: Vec<&Value> = items(&overview, "causes")
            .iter()
            .map(|cause| &cause["reason"])
            .collect();
        let expected = Vec::from_iter(
            (self.is_broken && self.all("quiet").next().is_none()).then_some(reason),
        );
        if reasons != expected {
            return Err(format!(
                "in {}, one line for each cause would be {expected:?}: {overview:#}",
                self.namespace
            )
            .into());
        }
        print!("{text}");
        Ok(())
    }
}

fn has_settled(state: &str, wanted: &str) -> bool {
    state.contains(wanted) && !state.contains("not ready")
}

fn only_node(world: &World) -> Result<String> {
    Ok(
        world.kubectl()?.get("nodes")?["items"][0]["metadata"]["name"]
            .as_str()
            .ok_or("a node")?
            .to_owned(),
    )
}

pub fn run(world: &World, file: &str, only_quick: bool) -> Result<()> {
    let (file, node) = (std::fs::read_to_string(file)?, only_node(world)?);
    let words = [
        ("REGISTRY", world.registry()?.address()),
        ("ONLY_NODE", &node),
    ];
    let situations = file
        .split("\n=== ")
        .skip(1)
        .filter_map(|block| block.split_once('\n'));
    let situations = situations.filter(|(_, text)| !only_quick || text.contains("quick:"));
    let mut variants: Vec<Variant> = situations
        .flat_map(|(name, text)| [true, false].map(|it| Variant::new(name, text, it, words)))
        .collect();
    for variant in &variants {
        let kubectl = world.namespace(&variant.namespace)?;
        kubectl.feed(
            "apply --server-side --validate=false --filename=-",
            &variant.manifest(),
        )?;
    }
    for variant in &variants {
        let kubectl = world.kubectl()?.within(&variant.namespace);
        let apply = |object: &str| {
            eventually(object, || {
                kubectl
                    .feed(
                        "apply --validate=false --filename=-",
                        &format!("---\n{object}"),
                    )
                    .map(drop)
            })
        };
        variant.all("later").try_for_each(apply)?;
        variant
            .all("then")
            .try_for_each(|words| eventually(words, || kubectl.run(words).map(drop)))?;
    }
    eventually("why names each cause", || {
        let mut failures = Vec::new();
        // A twin is silent by chance until there has been time to observe something. It comes right
        // after its broken one.
        let mut is_waiting = false;
        variants.retain(|variant| {
            let mut fails = || {
                variant
                    .check(world)
                    .map_err(|failure| failures.push(failure.to_string()))
                    .is_err()
            };
            let stays = (is_waiting && !variant.is_broken) || fails();
            is_waiting = stays && variant.is_broken;
            stays
        });
        if failures.is_empty() {
            return Ok(());
        }
        std::thread::sleep(PAUSE);
        Err(failures.join("\n").into())
    })
}

/// These change the one node, and so come last. Their twin is the node as it was.
pub fn of_nodes(world: &World) -> Result<()> {
    let kubectl = world.kubectl()?.within("broken-budget-too-tight");
    let node = only_node(world)?;
    let first = |words: &str, reason: &str| {
        eventually(reason, || {
            let found = report(world, words, None)?;
            if found["causes"][0]["reason"] == reason {
                return Ok(found);
            }
            std::thread::sleep(PAUSE);
            Err(format!("keelson {words}: {found:#}").into())
        })
    };
    assert_eq!(
        report(world, &format!("why node/{node}"), None)?["healthy"],
        true
    );
    kubectl.run(&format!("taint node {node} team=blue:NoSchedule"))?;
    kubectl.run(&format!("run late --image={}", world.image("busybox:1")?))?;
    let tainted = first("why -n broken-budget-too-tight pod/late", "Unschedulable")?;
    assert!(
        tainted["causes"][0]["next"]
            .to_string()
            .contains("toleration for team=blue:NoSchedule"),
        "{tainted:#}"
    );
    kubectl.run(&format!("cordon {node}"))?;
    first(&format!("why node/{node}"), "EvictionBlocked")?;

    // The supervisor would replace the agent before the node is NotReady.
    let pids = [
        world.cluster.pid_of("supervisor")?,
        world.cluster.pid_of(&format!("nodeagent-{node}"))?,
    ];
    let signal = |signal| {
        pids.iter()
            .try_for_each(|pid| kill(Pid::from_raw(*pid), signal))
    };
    signal(Signal::SIGSTOP)?;
    let lost = first("why -n twin-crash deployment/web", "NodeNotReady")
        .and_then(|_| report(world, "why", None));
    signal(Signal::SIGCONT)?;
    let lost = lost?;
    assert_eq!(
        items(&lost, "causes")
            .iter()
            .filter(|cause| cause["reason"] == "NodeNotReady")
            .count(),
        1,
        "{lost:#}"
    );
    Ok(())
}
