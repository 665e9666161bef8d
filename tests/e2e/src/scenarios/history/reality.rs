//! Lists that were taken during a random workload, while servers were killed, are what every server
//! says of their moments later.

use std::time::Duration;

use keelson_harness::{Api, Fleet, Machine, Result, eventually};
use nix::sys::signal::Signal;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::scenarios::machines::on_machines;

const ROUNDS: u64 = 8;
const WRITES: usize = 40;
const TIMEOUT: Duration = Duration::from_secs(20);
/// Under `/api/v1/namespaces/default`. Controllers write the pods, which find no room.
const WRITTEN: [&str; 3] = ["configmaps", "secrets", "replicationcontrollers"];
const LISTED: [&str; 4] = ["configmaps", "secrets", "replicationcontrollers", "pods"];

/// A list, and its moment as a revision or a time.
struct Sighting {
    moment: String,
    resource: &'static str,
    items: Value,
}

fn api(server: &Machine) -> Result<Api> {
    Ok(server
        .cluster
        .kubectl()?
        .api
        .at(&format!("{}:6443", server.address), TIMEOUT))
}

/// Errors are part of the workload: the object is missing or there already, or the server is dead.
fn write_randomly(api: &Api, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    for _ in 0..WRITES {
        let (resource, name) = (
            WRITTEN[random.random_range(0..3)],
            format!("o{}", random.random_range(0..6)),
        );
        let collection = format!("/api/v1/namespaces/default/{resource}");
        let mut object = json!({ "metadata": { "name": name, "labels": { "value": random.random::<u32>().to_string() } } });
        if resource == "replicationcontrollers" {
            let pod = json!({ "nodeSelector": { "no": "where" }, "containers": [{ "name": "c", "image": "none" }] });
            object["spec"] = json!({ "replicas": random.random_range(0..3), "template": { "metadata": { "labels": { "of": name } }, "spec": pod } });
        }
        let _ = match random.random_range(0..5) {
            0 | 1 => api.call("POST", &collection, Some(&object)),
            2 | 3 => api.call("PATCH", &format!("{collection}/{name}"), Some(&object)),
            _ => api.call(
                "DELETE",
                &format!("{collection}/{name}?propagationPolicy=Background"),
                None,
            ),
        };
    }
}

fn list(api: &Api, resource: &'static str) -> Result<Sighting> {
    let mut list = api.call(
        "GET",
        &format!("/api/v1/namespaces/default/{resource}"),
        None,
    )?;
    let moment = list["metadata"]["resourceVersion"]
        .as_str()
        .ok_or("a list has a revision")?
        .to_owned();
    Ok(Sighting {
        moment,
        resource,
        items: list["items"].take(),
    })
}

/// Records lists by revision while writers are active. Once the writers have stopped, records lists
/// by a time between two equal lists.
fn round(
    apis: &[Api],
    seed: u64,
    disturb: impl FnOnce() -> Result<()>,
    sightings: &mut Vec<Sighting>,
) -> Result<()> {
    std::thread::scope(|scope| {
        let writers: Vec<_> = (0..)
            .zip(apis)
            .map(|(number, api)| scope.spawn(move || write_randomly(api, seed * 10 + number)))
            .collect();
        disturb()?;
        for (api, resource) in apis
            .iter()
            .cycle()
            .zip(LISTED.into_iter().cycle())
            .take(200)
        {
            if writers.iter().all(|writer| writer.is_finished()) {
                break;
            }
            sightings.extend(list(api, resource));
        }
        Result::Ok(())
    })?;
    for resource in ["configmaps", "secrets"] {
        sightings.push(eventually("nothing changes", || {
            let (before, time, after) = (
                list(&apis[0], resource)?,
                jiff::Timestamp::now(),
                list(&apis[0], resource)?,
            );
            if before.items == after.items {
                Ok(Sighting {
                    moment: time.to_string(),
                    ..after
                })
            } else {
                Err("it does".into())
            }
        })?);
    }
    Ok(())
}

/// A server may not have copied a moment yet, and says so. What it does show must be right at once.
fn compare(api: &Api, sightings: &[Sighting]) -> Result<()> {
    for Sighting {
        moment,
        resource,
        items,
    } in sightings
    {
        let path = format!("/keelson/v1/at/{moment}/api/v1/namespaces/default/{resource}");
        let past = eventually("the server has the moment", || api.call("GET", &path, None))?;
        assert_eq!(past["items"], *items, "{path}");
    }
    Ok(())
}

pub fn with_killed_servers() -> Result<()> {
    on_machines(
        ["alpha", "beta", "gamma"],
        |fleet: &Fleet, [alpha, beta, gamma]| {
            let seed = std::env::var("SEED").map_or(Ok(1), |seed| seed.parse::<u64>())?;
            let (mut random, mut sightings) = (StdRng::seed_from_u64(seed), Vec::new());
            alpha.up()?;
            fleet.on_the_wire(|| round(&[api(alpha)?], seed, || Ok(()), &mut sightings))?;
            beta.join(alpha, "server")?;
            gamma.join(alpha, "server")?;
            let apis = [api(alpha)?, api(beta)?, api(gamma)?];
            for number in 1..=ROUNDS {
                let victim = [&*alpha, &*beta, &*gamma][random.random_range(0..3)];
                let processes = [
                    &["apiserver"][..],
                    &["raftstore"],
                    &["apiserver", "raftstore"],
                ][random.random_range(0..3)];
                let kill = || {
                    processes
                        .iter()
                        .try_for_each(|process| victim.signal(process, Signal::SIGKILL))
                };
                fleet.on_the_wire(|| {
                    round(&apis, seed * 100 + number, kill, &mut sightings)?;
                    apis.iter().try_for_each(|api| {
                        eventually("it is back", || list(api, "pods")).map(drop)
                    })
                })?;
            }

            // One is away for longer than the store remembers, and a value is forgotten meanwhile.
            alpha.kubectl("create namespace other")?;
            alpha
                .kubectl("-n other create secret generic leaked --from-literal=password=hunter2")?;
            alpha.kubectl("-n other delete secret leaked")?;
            assert!(
                gamma
                    .keelson("history", &["-n=other", "secret/leaked", "--show-secrets"])?
                    .contains("hunter2")
            );
            gamma.keelson("restart", &["apiserver"])?;
            gamma.power_cut()?;
            fleet.on_the_wire(|| round(&apis[..2], seed * 100, || Ok(()), &mut sightings))?;
            eventually("it is forgotten", || {
                alpha.keelson("history", &["-n=other", "secret/leaked", "--forget"])
            })?;
            alpha.keelson("store", &["compact"])?;
            fleet.boot(gamma)?;
            gamma.up()?;
            alpha.keelson("keys", &["rotate", "encryption"])?;
            fleet.on_the_wire(|| round(&apis, seed * 100 + 99, || Ok(()), &mut sightings))?;

            fleet.on_the_wire(|| apis.iter().try_for_each(|api| compare(api, &sightings)))?;
            for server in [&*alpha, &*beta, &*gamma] {
                let said =
                    server.keelson("history", &["-n=other", "secret/leaked", "--show-secrets"])?;
                assert!(
                    said.contains("forgotten")
                        && !said.contains("hunter2")
                        && !said.contains("gap"),
                    "{}: {said}",
                    server.name
                );
            }
            println!(
                "{} lists are equal to the history of each of three servers",
                sightings.len()
            );
            Ok(())
        },
    )
}
