//! How many replicas a metric asks for: as many as bring its average to the target.
//!
//! Pods that have just begun, or of which nothing is known, are assumed to use whatever speaks
//! against a change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

use crate::objects::{Pod, meta, pods};

/// What a pod uses, in thousandths.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample {
    pub value: i64,
    pub at: Timestamp,
    pub window: Duration,
}

/// The metric's samples, keyed by pod name.
pub type Samples = BTreeMap<String, Sample>;

#[derive(Clone, Debug, PartialEq)]
pub enum Aim {
    /// Percent of what the pods request.
    Utilization {
        percent: i32,
        requests: BTreeMap<String, i64>,
    },
    /// The target average value per pod, in thousandths.
    Average(i64),
}

/// For how long a new pod's usage is ignored, and by how much the average may miss its target.
#[derive(Clone, Copy, Debug)]
pub struct Tolerances {
    /// The start-up period, in which a pod may use more CPU than it ever will again.
    pub cpu_initialization: Duration,
    /// A pod that was not ready before this has passed has never been ready.
    pub initial_readiness: Duration,
    pub tolerance: Tolerance,
}

/// Shares by which the average may miss the target.
#[derive(Clone, Copy, Debug)]
pub struct Tolerance {
    pub above: f64,
    pub below: f64,
}

impl Tolerance {
    fn covers(self, ratio: f64) -> bool {
        (1.0 - self.below..=1.0 + self.above).contains(&ratio)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Count {
    pub replicas: i32,
    pub utilization: Option<i32>,
    pub average: i64,
}

/// The present average, and what part of the target it is.
fn measure(values: &BTreeMap<&str, i64>, aim: &Aim) -> Result<(f64, Option<i32>, i64), String> {
    match aim {
        Aim::Average(target) => {
            let average =
                values.values().copied().fold(0, i64::saturating_add) / values.len() as i64;
            Ok((average as f64 / *target as f64, None, average))
        }
        Aim::Utilization { percent, requests } => {
            let known = values
                .iter()
                .filter_map(|(pod, value)| Some((value, requests.get(*pod)?)));
            let (used, requested, count) =
                known.fold((0, 0, 0), |(used, requested, count), (value, request)| {
                    (used + value, requested + request, count + 1)
                });
            if requested == 0 {
                return Err("no metrics returned matched known pods".to_owned());
            }
            let utilization = i32::try_from(used * 100 / requested).unwrap_or(i32::MAX);
            Ok((
                f64::from(utilization) / f64::from(*percent),
                Some(utilization),
                used / count,
            ))
        }
    }
}

/// The pods by what their samples are worth.
#[derive(Debug, Default, PartialEq)]
struct Groups<'p> {
    ready: Vec<&'p str>,
    unready: Vec<&'p str>,
    missing: Vec<&'p str>,
}

fn group<'p>(
    pods: &'p [Arc<Pod>],
    samples: &Samples,
    is_cpu: bool,
    timeout: Tolerances,
    now: Timestamp,
) -> Groups<'p> {
    let mut groups = Groups::default();
    for pod in pods {
        let name = meta::name(&pod.metadata);
        if pod.metadata.deletion_timestamp.is_some() || pods::phase(pod) == "Failed" {
            continue;
        }
        let group = match samples.get(name) {
            _ if pods::phase(pod) == "Pending" => &mut groups.unready,
            None => &mut groups.missing,
            Some(sample) if is_cpu && is_untypical(pod, sample, timeout, now) => {
                &mut groups.unready
            }
            Some(_) => &mut groups.ready,
        };
        group.push(name);
    }
    groups
}

/// Whether the CPU time is still that of a pod that starts.
fn is_untypical(pod: &Pod, sample: &Sample, timeout: Tolerances, now: Timestamp) -> bool {
    let started = pod
        .status
        .as_ref()
        .and_then(|status| status.start_time.as_ref());
    let (Some(started), Some(ready)) = (started, pods::condition(pod, "Ready")) else {
        return true;
    };
    let changed = ready
        .last_transition_time
        .as_ref()
        .map_or(Timestamp::MIN, |time| time.0);
    let after = |time: Timestamp, delay: Duration| {
        time.saturating_add(SignedDuration::try_from(delay).unwrap_or(SignedDuration::MAX))
            .unwrap_or(Timestamp::MAX)
    };
    let is_unready = ready.status == "False";
    if after(started.0, timeout.cpu_initialization) > now {
        is_unready || sample.at < after(changed, sample.window)
    } else {
        is_unready && after(started.0, timeout.initial_readiness) > changed
    }
}

pub fn replicas(
    current: i32,
    pods: &[Arc<Pod>],
    samples: &Samples,
    aim: &Aim,
    is_cpu: bool,
    timeout: Tolerances,
    now: Timestamp,
) -> Result<Count, String> {
    if pods.is_empty() {
        return Err("no pods returned by selector while calculating replica count".to_owned());
    }
    let Groups {
        ready,
        unready,
        missing,
    } = group(pods, samples, is_cpu, timeout, now);
    let mut values: BTreeMap<&str, i64> = ready
        .iter()
        .map(|pod| (*pod, samples[*pod].value))
        .collect();
    if values.is_empty() {
        return Err("did not receive metrics for any ready pods".to_owned());
    }
    let (ratio, utilization, average) = measure(&values, aim)?;
    let counted = |replicas| {
        Ok(Count {
            replicas,
            utilization,
            average,
        })
    };
    let has_beginners = !unready.is_empty() && ratio > 1.0;
    if !has_beginners && missing.is_empty() {
        return counted(if timeout.tolerance.covers(ratio) {
            current
        } else {
            times(ratio, ready.len())
        });
    }
    for pod in missing {
        let assumed = match aim {
            _ if ratio >= 1.0 => 0,
            Aim::Average(target) => *target,
            Aim::Utilization { percent, requests } => {
                requests.get(pod).copied().unwrap_or(0) * i64::from((*percent).max(100)) / 100
            }
        };
        values.insert(pod, assumed);
    }
    if has_beginners {
        values.extend(unready.iter().map(|pod| (*pod, 0)));
    }
    let (careful, ..) = measure(&values, aim)?;
    let replicas = times(careful, values.len());
    let turns = |from: f64, to: f64| (from < 1.0 && to > 1.0) || (from > 1.0 && to < 1.0);
    let is_contrary =
        (careful < 1.0 && replicas > current) || (careful > 1.0 && replicas < current);
    let is_doubtful = timeout.tolerance.covers(careful) || turns(ratio, careful) || is_contrary;
    counted(if is_doubtful { current } else { replicas })
}

/// For a load of so many pods' shares.
pub fn sharing(present: i32, shares: f64, tolerance: Tolerance) -> i32 {
    if tolerance.covers(shares / f64::from(present)) {
        present
    } else {
        times(shares, 1)
    }
}

/// For a value that is `ratio` times its target with the pods that are ready now.
pub fn in_proportion(
    current: i32,
    all: &[Arc<Pod>],
    ratio: f64,
    tolerance: Tolerance,
) -> Result<i32, String> {
    if current == 0 {
        return Ok(times(ratio, 1));
    }
    if tolerance.covers(ratio) {
        return Ok(current);
    }
    if all.is_empty() {
        return Err(
            "unable to calculate ready pods: no pods returned by selector while calculating replica count".to_owned()
        );
    }
    Ok(times(
        ratio,
        all.iter()
            .filter(|pod| pods::phase(pod) == "Running" && pods::is_ready(pod))
            .count(),
    ))
}

fn times(ratio: f64, pods: usize) -> i32 {
    (ratio * pods as f64).ceil() as i32
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::fixtures::{at, object};

    const TIMEOUT: Tolerances = Tolerances {
        cpu_initialization: Duration::from_secs(300),
        initial_readiness: Duration::from_secs(30),
        tolerance: Tolerance {
            above: 0.1,
            below: 0.1,
        },
    };

    fn pod(name: &str, phase: &str, started: i64, ready: (&str, i64)) -> Arc<Pod> {
        let condition = json!({"type": "Ready", "status": ready.0, "lastTransitionTime": meta::time(at(ready.1))});
        let status = json!({"phase": phase, "startTime": meta::time(at(started)), "conditions": [condition]});
        Arc::new(object(
            json!({"metadata": {"name": name}, "status": status}),
        ))
    }

    fn old(name: &str) -> Arc<Pod> {
        pod(name, "Running", 0, ("True", 10))
    }

    fn samples(values: &[(&str, i64)]) -> Samples {
        let sample = |value| Sample {
            value,
            at: at(1000),
            window: Duration::from_secs(10),
        };
        values
            .iter()
            .map(|(name, value)| ((*name).to_owned(), sample(*value)))
            .collect()
    }

    fn half() -> Aim {
        let requests = ["a", "b", "c", "d"].map(|pod| (pod.to_owned(), 200)).into();
        Aim::Utilization {
            percent: 50,
            requests,
        }
    }

    #[test]
    fn the_average_comes_to_the_target() {
        let pods = [old("a"), old("b")];
        // (used by a and b, replicas, utilization)
        for (a, b, replicas, utilization) in [
            (200, 200, 4, 100),
            (100, 110, 2, 52),
            (10, 10, 1, 5),
            (150, 150, 3, 75),
        ] {
            let count = super::replicas(
                2,
                &pods,
                &samples(&[("a", a), ("b", b)]),
                &half(),
                true,
                TIMEOUT,
                at(1000),
            );
            let expected = Count {
                replicas,
                utilization: Some(utilization),
                average: (a + b) / 2,
            };
            assert_eq!(count, Ok(expected), "{a} {b}");
        }
        let count = super::replicas(
            2,
            &pods,
            &samples(&[("a", 5), ("b", 7)]),
            &Aim::Average(3),
            false,
            TIMEOUT,
            at(0),
        );
        assert_eq!(
            count,
            Ok(Count {
                replicas: 4,
                utilization: None,
                average: 6
            })
        );
    }

    #[test]
    fn what_is_not_known_speaks_against_a_change() {
        let all = [old("a"), old("b"), old("c"), old("d")];
        let count = |pods: &[Arc<Pod>], values: &[(&str, i64)]| {
            let count =
                super::replicas(4, pods, &samples(values), &half(), true, TIMEOUT, at(1000));
            count.map(|count| count.replicas)
        };
        // Two that use much and two that are missing: twice as many would be asked for if these
        // were like those.
        assert_eq!(count(&all, &[("a", 200), ("b", 200)]), Ok(4));
        assert_eq!(count(&all, &[("a", 10), ("b", 10)]), Ok(4));
        assert_eq!(count(&all, &[("a", 300), ("b", 300), ("c", 300)]), Ok(9));
        // A pod that has not begun counts as idle when more are asked for.
        let beginners = [
            old("a"),
            old("b"),
            pod("c", "Pending", 999, ("False", 999)),
            old("d"),
        ];
        assert_eq!(
            count(&beginners, &[("a", 200), ("b", 200), ("d", 200)]),
            Ok(6)
        );
        assert_eq!(
            count(&[], &[]).unwrap_err(),
            "no pods returned by selector while calculating replica count"
        );
        assert_eq!(
            count(&all, &[]).unwrap_err(),
            "did not receive metrics for any ready pods"
        );
    }

    #[test]
    fn a_pod_that_starts_is_untypical() {
        let sample = samples(&[("x", 1)])["x"];
        // (started, ready since) at 1000 -> untypical
        let cases = [
            (pod("x", "Running", 0, ("True", 10)), false),
            (pod("x", "Running", 900, ("True", 950)), false),
            (pod("x", "Running", 900, ("True", 995)), true),
            (pod("x", "Running", 900, ("False", 910)), true),
            (pod("x", "Running", 0, ("False", 10)), true),
            (pod("x", "Running", 0, ("False", 900)), false),
        ];
        for (pod, expected) in cases {
            assert_eq!(
                is_untypical(&pod, &sample, TIMEOUT, at(1000)),
                expected,
                "{pod:?}"
            );
        }
    }
}
