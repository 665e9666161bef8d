//! Tells a process that hangs from one that is slow. Pure.
//!
//! Time counts against a process only while it is seen to do nothing although the machine would let
//! it. A new process would wait for the same disk and the same CPU, and have its caches to fill
//! besides.

use std::time::Duration;

use keelson_process::Backoff;
use keelson_process::liveness::Stall;

/// Between the probes of a process that is well. Each probe wakes an idle process.
pub const PROBE_PERIOD: Duration = Duration::from_secs(16);
/// Between the samples of one that is not.
pub const SAMPLE_PERIOD: Duration = Duration::from_secs(2);
/// A stall is named to the user after this time.
const NOTICED: Duration = Duration::from_secs(10);
/// For how long a process may do nothing. If replacements have not helped, it is probably slow in a
/// way that does not show.
const IDLE: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_secs(3600));
/// A process that is busy without progress, as in an endless loop, gets so many times as long.
const BUSY_FACTOR: u32 = 20;
/// Between members of the store. It is longer than [`PROBE_PERIOD`], by which their supervisors may
/// differ in noticing a stall.
const TURN: Duration = Duration::from_secs(24);

/// The outcome of a probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sign {
    Progress,
    Stall(Stall),
    Silence,
    /// It cannot be asked: it does not listen yet, it is of an earlier release, or the supervisor
    /// lacks a descriptor.
    Unknown,
}

/// What the kernel shows of a process between two samples.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// The process was stopped by a signal.
    Stopped,
    /// A thread has been in one wait for a disk or a file server.
    WaitingForDisk,
    /// It has computed, or read or written a disk.
    Busy,
    /// Nothing but the main thread has read or written, as in a start on a slow disk.
    MainThreadBusy,
    /// A thread could run, and has had little CPU time.
    Starved,
    Idle,
    Unknown,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    NoStall,
    TooEarly,
    /// With the reason.
    Stalled(String),
    Hung(String),
}

/// Follows one stall of one process.
pub struct Detector {
    limit: Duration,
    turn: Duration,
    lasted: Duration,
    /// The part of it in which the machine did not hold the process up.
    unexcused: Duration,
    /// The part of that since the process was last busy.
    idle: Duration,
}

impl Detector {
    /// `replacements`: how often the process has lately been replaced for hanging.
    pub fn new(first: &Sign, replacements: u32) -> Self {
        // A process cannot tell whether it was suspended, so its word counts only for the time
        // since the previous probe.
        let lasted = if let Sign::Stall(stall) = first {
            stall.duration.min(PROBE_PERIOD)
        } else {
            SAMPLE_PERIOD
        };
        Self {
            limit: IDLE.after(replacements.max(1)),
            turn: Duration::ZERO,
            lasted,
            unexcused: lasted,
            idle: lasted,
        }
    }

    /// Lets so many members of the store be replaced before this one.
    pub fn wait_for_members(&mut self, members: u32) {
        self.turn = TURN * members;
    }

    pub fn observe(&mut self, elapsed: Duration, sign: &Sign, activity: Activity) -> Verdict {
        let (symptom, activity) = match (sign, activity) {
            (_, Activity::Stopped) => (STOPPED.to_owned(), activity),
            (Sign::Progress | Sign::Unknown, _) => return Verdict::NoStall,
            (Sign::Silence, Activity::MainThreadBusy) => (SILENT.to_owned(), Activity::Busy),
            (Sign::Silence, _) => (SILENT.to_owned(), activity),
            (Sign::Stall(stall), _) => {
                let is_other_work = stall.is_single_step && activity == Activity::Busy;
                (
                    format!("{} makes no progress", stall.what),
                    if is_other_work {
                        Activity::Idle
                    } else {
                        activity
                    },
                )
            }
        };
        // If the supervisor was not running, as on a suspended machine, then probably neither was
        // the process.
        let elapsed = elapsed.min(2 * SAMPLE_PERIOD);
        self.lasted += elapsed;
        let (excuse, unexcused, idle) = match activity {
            Activity::Stopped | Activity::Idle | Activity::MainThreadBusy => {
                ("", elapsed, self.idle + elapsed)
            }
            Activity::Busy => (" while the process is busy", elapsed, Duration::ZERO),
            Activity::WaitingForDisk => (
                " while the process waits for a disk",
                Duration::ZERO,
                Duration::ZERO,
            ),
            Activity::Starved => (
                " while the process waits for a CPU",
                Duration::ZERO,
                self.idle,
            ),
            Activity::Unknown => ("", Duration::ZERO, self.idle),
        };
        (self.unexcused, self.idle) = (self.unexcused + unexcused, idle);
        if let Sign::Stall(stall) = sign {
            // A series of slow steps is progress.
            for counted in [&mut self.lasted, &mut self.unexcused, &mut self.idle] {
                *counted = (*counted).min(stall.duration + SAMPLE_PERIOD);
            }
        }
        // A process that is stopped is not slow, however often that happens.
        let limit = if activity == Activity::Stopped {
            IDLE.first
        } else {
            self.limit
        };
        if self.idle >= limit + self.turn || self.unexcused >= limit * BUSY_FACTOR + self.turn {
            Verdict::Hung(symptom + excuse)
        } else if self.lasted >= NOTICED {
            Verdict::Stalled(symptom + excuse)
        } else {
            Verdict::TooEarly
        }
    }
}

pub const STOPPED: &str = "it is stopped by a signal";
const SILENT: &str = "it does not respond";

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom as _;
    use rand::{RngExt as _, SeedableRng as _};

    use super::Activity::*;
    use super::*;

    const HOUR: u64 = 3600;

    fn seeds() -> impl Iterator<Item = (u64, StdRng)> {
        (0..100).map(|seed| (seed, StdRng::seed_from_u64(seed)))
    }

    fn stall(seconds: u64, is_single_step: bool) -> Sign {
        Sign::Stall(Stall {
            what: "a write".to_owned(),
            duration: Duration::from_secs(seconds),
            is_single_step,
        })
    }

    /// Each way in which a stall of this age can show.
    fn signs(seconds: u64) -> [Sign; 3] {
        [Sign::Silence, stall(seconds, false), stall(seconds, true)]
    }

    /// The second within an hour at which a process is replaced, of which `seen` tells what it
    /// shows at each second.
    fn replaced_at(
        random: &mut StdRng,
        (replacements, members_before): (u32, u32),
        mut seen: impl FnMut(u64, &mut StdRng) -> (Sign, Activity),
    ) -> Option<u64> {
        let first = random.random_range(0..=PROBE_PERIOD.as_secs()) + SAMPLE_PERIOD.as_secs();
        let mut detector = Detector::new(&seen(first, random).0, replacements);
        detector.wait_for_members(members_before);
        (first..HOUR)
            .step_by(SAMPLE_PERIOD.as_secs() as usize)
            .skip(1)
            .find(|now| {
                let (sign, activity) = seen(*now, random);
                matches!(
                    detector.observe(SAMPLE_PERIOD, &sign, activity),
                    Verdict::Hung(_)
                )
            })
    }

    #[test]
    fn a_hang_ends_within_a_minute() {
        type Hang = fn(u64) -> (Sign, Activity);
        let hangs: [(u32, Hang); 5] = [
            (9, |_| (Sign::Silence, Stopped)),
            (0, |_| (Sign::Unknown, Stopped)),
            (1, |_| (Sign::Silence, Idle)),
            (0, |now| (stall(now, false), MainThreadBusy)),
            (0, |now| (stall(now, true), Busy)),
        ];
        for (seed, mut random) in seeds() {
            for (replacements, hang) in hangs {
                let at = replaced_at(&mut random, (replacements, 0), |now, _| hang(now));
                assert!(
                    matches!(at, Some(30..=50)),
                    "seed {seed}, {:?}: {at:?}",
                    hang(0)
                );
            }
        }
    }

    #[test]
    fn what_the_machine_holds_up_is_never_replaced() {
        for (seed, mut random) in seeds() {
            let held_up = |now, random: &mut StdRng| {
                let activity = *[WaitingForDisk, Starved, Unknown]
                    .choose(random)
                    .expect("one");
                (signs(now).choose(random).expect("one").clone(), activity)
            };
            assert_eq!(
                replaced_at(&mut random, (0, 0), held_up),
                None,
                "seed {seed}"
            );
            assert_eq!(
                replaced_at(&mut random, (0, 0), |_, _| (Sign::Unknown, Idle)),
                None,
                "seed {seed}"
            );
        }
    }

    #[test]
    fn slow_steps_are_progress() {
        for (seed, mut random) in seeds() {
            let step = random.random_range(3..=28);
            assert_eq!(
                replaced_at(&mut random, (0, 0), |now, _| (
                    stall(now % step, true),
                    Idle
                )),
                None,
                "seed {seed}"
            );
        }
    }

    #[test]
    fn a_long_start_and_an_endless_loop_get_ten_minutes() {
        for (seed, mut random) in seeds() {
            let (pause, busy) = (
                random.random_range(2..=24),
                *[Busy, MainThreadBusy].choose(&mut random).expect("one"),
            );
            let at = replaced_at(&mut random, (0, 0), |now, _| {
                (Sign::Silence, if now % pause < 2 { busy } else { Idle })
            });
            assert!(matches!(at, Some(600..=620)), "seed {seed}: {at:?}");
        }
    }

    #[test]
    fn slowness_that_looks_like_a_hang_causes_no_loop() {
        for (seed, mut random) in seeds() {
            let step = random.random_range(30..400);
            let is_replaced = |count: &u32| {
                replaced_at(&mut random, (*count, 0), |now, _| {
                    (stall(now % step, true), Idle)
                })
                .is_some()
            };
            assert!((0..99).take_while(is_replaced).count() <= 5, "seed {seed}");
        }
    }

    #[test]
    fn a_suspension_is_no_hang() {
        for sign in signs(HOUR) {
            let mut detector = Detector::new(&sign, 0);
            for elapsed in [Duration::from_secs(HOUR), SAMPLE_PERIOD, SAMPLE_PERIOD] {
                assert!(
                    !matches!(detector.observe(elapsed, &sign, Idle), Verdict::Hung(_)),
                    "{sign:?}"
                );
            }
        }
    }

    #[test]
    fn members_that_hang_together_are_replaced_one_after_the_other() {
        for (seed, mut random) in seeds() {
            let times = [0, 1, 2, 3, 4].map(|before| {
                let way = random.random_range(0..3);
                replaced_at(&mut random, (0, before), |now, _| {
                    (signs(now)[way].clone(), Idle)
                })
                .expect("it is replaced")
            });
            assert!(
                times.windows(2).all(|pair| pair[0] + 6 <= pair[1]),
                "seed {seed}: {times:?}"
            );
        }
    }
}
