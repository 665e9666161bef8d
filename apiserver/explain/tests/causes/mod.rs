//! Runs the cases in this folder, whose README has the format. It is a module of `why`, since the
//! causes are private.

mod paths;
mod world;

use std::collections::BTreeSet;

use super::causes::*;
use world::World;

const CASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/causes");

fn read(name: &str) -> String {
    std::fs::read_to_string(format!("{CASES}/{name}.txt")).expect("a file of cases")
}

/// Chooses one side of each `[[broken|healthy]]`, and of the lines that begin with `!` or `+`.
fn side(case: &str, is_broken: bool) -> String {
    let mut parts = case.split("[[");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for (choice, rest) in parts.map(|part| part.split_once("]]").expect("a choice has an end")) {
        let (broken, healthy) = choice.split_once('|').expect("a choice has two sides");
        text.extend([if is_broken { broken } else { healthy }, rest]);
    }
    let (own, other) = if is_broken {
        ("\n! ", "\n+ ")
    } else {
        ("\n+ ", "\n! ")
    };
    text.replace(own, "\n").replace(other, "\n# ")
}

fn check(variant: &str, case: &str) -> Result<(), String> {
    let [broken, twin] = [true, false].map(|it| World::new(&(read("world") + &side(case, it))));
    let ensure = |holds: bool, what: &str, report: &super::Report| match holds {
        true => Ok(()),
        false => Err(format!("{what}: {}", serde_json::json!(report))),
    };
    let questions = Some(broken.setting("ask"))
        .filter(|it| !it.is_empty())
        .unwrap_or(vec!["pod/p"]);
    for question in &questions {
        let (found, healthy) = (broken.ask(question), twin.ask(question));
        ensure(
            found
                .causes
                .first()
                .is_some_and(|it| it.cause.names()[0] == variant),
            question,
            &found,
        )?;
        ensure(healthy.healthy, "the twin", &healthy)?;
    }
    let (report, overview) = (broken.ask(questions[0]), broken.ask("all"));
    let text = serde_json::json!(report).to_string().replace("\\\"", "\"");
    broken
        .setting("says")
        .iter()
        .try_for_each(|it| ensure(text.contains(it), it, &report))?;
    broken
        .setting("never")
        .iter()
        .try_for_each(|it| ensure(!text.contains(it), it, &report))?;
    let only_looks = ["see ", "run `", "ask ", "tell "]
        .iter()
        .any(|verb| report.causes[0].advice().starts_with(verb));
    ensure(
        only_looks || !report.causes[0].is_symptom(),
        "the advice for a symptom says where to look",
        &report,
    )?;
    let is_listed = !report.causes[0].is_advisory && broken.setting("unlisted").is_empty();
    let mut expected = broken.setting("listed");
    expected.extend((is_listed && expected.is_empty()).then(|| report.causes[0].cause.reason()));
    ensure(
        overview
            .causes
            .iter()
            .map(|it| it.cause.reason())
            .eq(expected),
        "the overview",
        &overview,
    )
}

fn run(file: &str, variants: &[&str]) {
    let (text, mut untested, mut failures) = (
        read(file),
        BTreeSet::from_iter(variants.iter().copied()),
        Vec::new(),
    );
    for (title, case) in text
        .split("=== ")
        .skip(1)
        .map(|it| it.split_at(it.find('\n').expect("a case has lines")))
    {
        let variant = title.split(':').next().unwrap_or_default();
        untested.remove(variant);
        failures.extend(
            check(variant, case)
                .err()
                .map(|failure| format!("{title}, {failure}")),
        );
    }
    assert!(
        failures.is_empty() && untested.is_empty(),
        "{}\nwithout a case: {untested:?}",
        failures.join("\n")
    );
}

macro_rules! files {
    ($($file:ident: $causes:ident),*) => {$(
        #[test]
        fn $file() {
            run(stringify!($file), $causes::VARIANTS);
        }
    )*};
}

files! {
    admission: AdmissionCause, manifests: ManifestCause, network: NetworkCause, nodes: NodeCause, objects: ObjectCause,
    pods: PodCause, routes: RouteCause, storage: StorageCause, workloads: WorkloadCause
}
