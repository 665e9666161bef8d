//! One namespace neither pushes out nor pauses the history of another.

use keelson_harness::{Fleet, Result, eventually};
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use serde_json::json;

use crate::scenarios::operations::call;

pub fn of_one_namespace() -> Result<()> {
    let fleet = Fleet::new()?;
    let machine = fleet.machine("alpha")?;
    machine.start("up --flag=apiserver=--history-max-size=4Mi")?;
    let maps = |namespace: &str| format!("/api/v1/namespaces/{namespace}/configmaps");
    let map = |name: &str, value: &str| {
        Some(json!({ "metadata": { "name": name }, "data": { "value": value } }))
    };
    let history =
        |namespace: &str| machine.keelson("history", &["-n", namespace, "configmap/first"]);
    let has = |namespace: &str, words: &str| {
        eventually(words, || {
            history(namespace).and_then(|it| {
                if it.contains(words) {
                    Ok(())
                } else {
                    Err(it.into())
                }
            })
        })
    };
    for namespace in ["quiet", "flood"] {
        call(
            &machine,
            "POST",
            "/api/v1/namespaces",
            Some(json!({ "metadata": { "name": namespace } })),
        )?;
        call(&machine, "POST", &maps(namespace), map("first", "before"))?;
    }
    call(
        &machine,
        "PUT",
        &format!("{}/first", maps("quiet")),
        map("first", "during"),
    )?;

    let mut random = StdRng::seed_from_u64(0);
    let mut noise = |name: &str| map(name, &Alphanumeric.sample_string(&mut random, 200_000));
    for _ in 0..80 {
        call(
            &machine,
            "PUT",
            &format!("{}/first", maps("flood")),
            noise("first"),
        )?;
    }
    has("flood", "The history of the namespace flood begins at")?;
    has("quiet", "before -> during")?;

    for number in 0..40 {
        call(
            &machine,
            "POST",
            &maps("flood"),
            noise(&format!("large-{number}")),
        )?;
    }
    has("flood", "The namespace flood is too large for the history")?;
    call(
        &machine,
        "PUT",
        &format!("{}/first", maps("quiet")),
        map("first", "after"),
    )?;
    has("quiet", "during -> after")?;
    has("quiet", "before -> during")?;
    assert!(!history("quiet")?.contains("flood"));
    Ok(())
}
