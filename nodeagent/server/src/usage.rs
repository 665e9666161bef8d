//! What the node and its containers use, for `kubectl top` and for autoscalers.
//!
//! The kernel counts CPU time. A rate needs two samples of the count, so the agent takes one now
//! and then, and remembers the last two: who asks gets the average since one of them.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::time::{Duration, Instant, SystemTime};

use keelson_grpc::node::{Measurement, Usage, measurement};
use keelson_process::BoxError;
use nodeagent_host::machine::readings::{busy, meminfo};
use nodeagent_pods::context::Context;
use nodeagent_runtime::{Container, ContainerFilter, ContainerState};
use parking_lot::Mutex;

/// Upstream's agent samples as often.
const PERIOD: Duration = Duration::from_secs(10);
/// An average over less says little.
const MIN_WINDOW: Duration = Duration::from_secs(5);

/// CPU time until a moment, in nanoseconds.
struct Sample {
    at: Instant,
    node: u64,
    /// The CPU time of each container, keyed by container ID.
    containers: HashMap<String, u64>,
}

#[derive(Default)]
pub struct Meter(Mutex<VecDeque<Sample>>);

impl Meter {
    /// Takes samples until the process stops.
    pub async fn run(&self, context: &Context) -> Result<(), BoxError> {
        loop {
            match sample(context).await {
                Ok((sample, _)) => {
                    let mut samples = self.0.lock();
                    samples.push_back(sample);
                    if samples.len() > 2 {
                        samples.pop_front();
                    }
                }
                Err(error) => tracing::warn!(%error, "cannot tell what the containers use"),
            }
            tokio::select! {
                () = tokio::time::sleep(PERIOD) => {}
                () = context.process.shutdown.begun() => return Ok(()),
            }
        }
    }

    pub async fn measure(&self, context: &Context) -> Result<Measurement, BoxError> {
        let (now, containers) = sample(context).await?;
        let samples = self.0.lock();
        let before = base(samples.iter(), now.at);
        let node = before.map(|before| Usage {
            memory_bytes: memory().unwrap_or_default(),
            ..usage(now.node.saturating_sub(before.node), now.at - before.at)
        });
        let measured = |(container, memory_bytes): (Container, u64)| {
            let total = *now.containers.get(&container.id)?;
            let known = before.and_then(|before| {
                Some((before.containers.get(&container.id)?, now.at - before.at))
            });
            let usage = match known {
                Some((counted, window)) => usage(total.saturating_sub(*counted), window),
                None => usage(total, age(&container)?),
            };
            Some(measurement::Container {
                namespace: container.pod.namespace,
                pod: container.pod.name,
                pod_uid: container.pod.uid,
                name: container.name,
                usage: Some(Usage {
                    memory_bytes,
                    ..usage
                }),
            })
        };
        Ok(Measurement {
            node,
            containers: containers.into_iter().filter_map(measured).collect(),
        })
    }
}

/// The newest sample that is old enough, or else the oldest.
fn base<'l>(
    samples: impl DoubleEndedIterator<Item = &'l Sample> + Clone,
    now: Instant,
) -> Option<&'l Sample> {
    let long_ago = |sample: &&Sample| now.duration_since(sample.at) >= MIN_WINDOW;
    samples
        .clone()
        .rev()
        .find(long_ago)
        .or_else(|| samples.clone().next())
        .filter(|sample| sample.at < now)
}

fn usage(nanoseconds: u64, window: Duration) -> Usage {
    let share = nanoseconds as f64 / window.as_secs_f64();
    Usage {
        cpu_nanocores: share as u64,
        memory_bytes: 0,
        window_milliseconds: u64::try_from(window.as_millis()).unwrap_or(u64::MAX),
    }
}

/// Since when the container runs; nothing if that was only now.
fn age(container: &Container) -> Option<Duration> {
    let ContainerState::Running { started_at } = &container.state else {
        return None;
    };
    SystemTime::now()
        .duration_since(*started_at)
        .ok()
        .filter(|age| *age >= Duration::from_secs(1))
}

/// What is counted now, and the running containers with their memory.
async fn sample(context: &Context) -> Result<(Sample, Vec<(Container, u64)>), BoxError> {
    let containers = context
        .runtime
        .containers(&ContainerFilter::default())
        .await?;
    let mut sample = Sample {
        at: Instant::now(),
        node: nanoseconds(busy()?),
        containers: HashMap::new(),
    };
    let mut running = Vec::new();
    for container in containers.into_iter().filter(Container::is_running) {
        if let Some(usage) = context.runtime.usage(&container.id) {
            sample
                .containers
                .insert(container.id.clone(), usage.cpu_nanoseconds);
            running.push((container, usage.memory_working_set_bytes));
        }
    }
    Ok((sample, running))
}

fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Returns the node's memory usage, by the same measure that determines memory pressure.
pub fn memory() -> io::Result<u64> {
    Ok(meminfo("MemTotal")?.saturating_sub(meminfo("MemAvailable")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_average_is_of_the_last_seconds() {
        let begin = Instant::now();
        let sample = |second: u64| Sample {
            at: begin + Duration::from_secs(second),
            node: second * 500_000_000,
            containers: HashMap::new(),
        };
        let samples = [sample(0), sample(10)];
        let since = |second: u64| {
            base(samples.iter(), begin + Duration::from_secs(second))
                .map(|sample| (sample.at - begin).as_secs())
        };
        assert_eq!(
            [since(0), since(12), since(15), since(19)],
            [None, Some(0), Some(10), Some(10)]
        );
        assert_eq!(base([].iter(), begin).map(|sample| sample.node), None);
        let half = usage(5_000_000_000, Duration::from_secs(10));
        assert_eq!(
            (half.cpu_nanocores, half.window_milliseconds),
            (500_000_000, 10_000)
        );
    }
}
