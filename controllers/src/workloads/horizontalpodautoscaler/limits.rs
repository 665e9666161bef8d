//! How far and how fast an autoscaler may go, by what it has recommended and done before.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{HPAScalingRules, HorizontalPodAutoscalerBehavior};

/// Longer than any window or period may be.
const REMEMBERED: SignedDuration = SignedDuration::from_hours(2);
/// Without rules it at most doubles, and may always come to four.
const FACTOR: i32 = 2;
const ALWAYS: i32 = 4;

/// What one autoscaler has recommended and done.
#[derive(Clone, Debug, Default)]
pub struct History {
    recommendations: Vec<(Timestamp, i32)>,
    raised: Vec<(Timestamp, i32)>,
    lowered: Vec<(Timestamp, i32)>,
}

fn within(entries: &[(Timestamp, i32)], seconds: i64, now: Timestamp) -> impl Iterator<Item = i32> {
    let recent = move |entry: &&(Timestamp, i32)| {
        now.duration_since(entry.0) < SignedDuration::from_secs(seconds)
    };
    entries.iter().filter(recent).map(|entry| entry.1)
}

impl History {
    /// The size at which it began counts as its first recommendation.
    pub fn begin(&mut self, current: i32, now: Timestamp) {
        if self.recommendations.is_empty() {
            self.recommendations.push((now, current));
        }
    }

    fn recommend(&mut self, replicas: i32, now: Timestamp) {
        self.recommendations
            .retain(|entry| now.duration_since(entry.0) < REMEMBERED);
        self.recommendations.push((now, replicas));
    }

    pub fn scaled(&mut self, from: i32, to: i32, now: Timestamp) {
        let changes = if to > from {
            &mut self.raised
        } else {
            &mut self.lowered
        };
        changes.retain(|entry| now.duration_since(entry.0) < REMEMBERED);
        changes.push((now, (to - from).abs()));
    }
}

/// What the metrics ask for, and between which sizes.
#[derive(Clone, Copy, Debug)]
pub struct Recommendation {
    pub current: i32,
    pub desired: i32,
    pub least: i32,
    pub most: i32,
}

/// A condition's reason and message.
pub type Words = (&'static str, &'static str);

#[derive(Debug, PartialEq)]
pub struct Verdict {
    pub replicas: i32,
    pub able: Words,
    pub is_limited: bool,
    pub limited: Words,
}

const READY: Words = ("ReadyForNewScale", "recommended size matches current size");
const UP_STABILIZED: Words = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
);
const DOWN_STABILIZED: Words = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent recommendation",
);
const WITHIN: Words = (
    "DesiredWithinRange",
    "the desired count is within the acceptable range",
);
const TOO_MANY: Words = (
    "TooManyReplicas",
    "the desired replica count is more than the maximum replica count",
);
const TOO_FEW: Words = (
    "TooFewReplicas",
    "the desired replica count is less than the minimum replica count",
);
const UP_LIMIT: Words = (
    "ScaleUpLimit",
    "the desired replica count is increasing faster than the maximum scale rate",
);
const DOWN_LIMIT: Words = (
    "ScaleDownLimit",
    "the desired replica count is decreasing faster than the maximum scale rate",
);

/// `window` is how long lower recommendations wait where the autoscaler does not say.
pub fn evaluate(
    history: &mut History,
    recommendation: Recommendation,
    behavior: Option<&HorizontalPodAutoscalerBehavior>,
    window: Duration,
    now: Timestamp,
) -> Verdict {
    let window = i64::try_from(window.as_secs()).unwrap_or(i64::MAX);
    let rules = behavior
        .and_then(|behavior| Some((behavior.scale_up.as_ref()?, behavior.scale_down.as_ref()?)));
    let recent = |seconds| within(&history.recommendations, seconds, now);
    let stabilized = match rules {
        None => recent(window)
            .chain([recommendation.desired])
            .max()
            .unwrap_or(recommendation.desired),
        Some((up, down)) => {
            let seconds = |rules: &HPAScalingRules, usual| {
                rules.stabilization_window_seconds.map_or(usual, i64::from)
            };
            let highest = recent(seconds(down, window))
                .chain([recommendation.desired])
                .max()
                .unwrap_or(recommendation.desired);
            let lowest = recent(seconds(up, 0))
                .chain([recommendation.desired])
                .min()
                .unwrap_or(recommendation.desired);
            recommendation.current.max(lowest).min(highest)
        }
    };
    let able = match stabilized == recommendation.desired {
        true => READY,
        false if rules.is_some() && recommendation.desired >= recommendation.current => {
            UP_STABILIZED
        }
        false => DOWN_STABILIZED,
    };
    let wanted = Recommendation {
        desired: stabilized,
        ..recommendation
    };
    let (replicas, limited) = match rules {
        None => between(
            wanted,
            recommendation.least,
            (recommendation.current.saturating_mul(FACTOR)).max(ALWAYS),
            TOO_FEW,
        ),
        Some((up, down)) => {
            let (fastest_up, fastest_down) = (
                highest(history, recommendation.current, up, now),
                lowest(history, recommendation.current, down, now),
            );
            let few = if fastest_down > recommendation.least {
                DOWN_LIMIT
            } else {
                TOO_FEW
            };
            between(
                wanted,
                fastest_down.max(recommendation.least),
                fastest_up,
                few,
            )
        }
    };
    history.recommend(recommendation.desired, now);
    Verdict {
        replicas,
        able,
        is_limited: replicas != stabilized,
        limited,
    }
}

fn between(recommendation: Recommendation, least: i32, fastest: i32, few: Words) -> (i32, Words) {
    let (most, many) = if recommendation.most > fastest {
        (fastest, UP_LIMIT)
    } else {
        (recommendation.most, TOO_MANY)
    };
    match recommendation.desired {
        desired if desired < least => (least, few),
        desired if desired > most => (most, many),
        desired => (desired, WITHIN),
    }
}

/// The size at the beginning of a policy's period.
fn before(history: &History, current: i32, period: i32, now: Timestamp) -> i32 {
    let sum = |changes: &[(Timestamp, i32)]| within(changes, period.into(), now).sum::<i32>();
    current - sum(&history.raised) + sum(&history.lowered)
}

/// The sizes that the policies of one direction allow.
fn allowed(
    history: &History,
    current: i32,
    rules: &HPAScalingRules,
    sign: i32,
    now: Timestamp,
) -> Vec<i32> {
    let policies = rules.policies.iter().flatten();
    let size = |policy: &k8s_openapi::api::autoscaling::v2::HPAScalingPolicy| {
        let before = before(history, current, policy.period_seconds, now);
        match policy.type_.as_str() {
            "Pods" => before + sign * policy.value,
            // A part of a pod counts as one that may come, or go: otherwise a few pods would never
            // change.
            _ if sign > 0 => {
                (f64::from(before) * (1.0 + f64::from(policy.value) / 100.0)).ceil() as i32
            }
            _ => (f64::from(before) * (1.0 - f64::from(policy.value) / 100.0)) as i32,
        }
    };
    policies.map(size).collect()
}

fn highest(history: &History, current: i32, rules: &HPAScalingRules, now: Timestamp) -> i32 {
    let allowed = allowed(history, current, rules, 1, now).into_iter();
    let allowed = match rules.select_policy.as_deref() {
        Some("Disabled") => None,
        Some("Min") => allowed.min(),
        _ => allowed.max(),
    };
    allowed.map_or(current, |allowed| allowed.max(current))
}

fn lowest(history: &History, current: i32, rules: &HPAScalingRules, now: Timestamp) -> i32 {
    let allowed = allowed(history, current, rules, -1, now).into_iter();
    let allowed = match rules.select_policy.as_deref() {
        Some("Disabled") => None,
        Some("Min") => allowed.max(),
        _ => allowed.min(),
    };
    allowed.map_or(current, |allowed| allowed.min(current))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::objects::fixtures::at;

    const WINDOW: Duration = Duration::from_secs(300);

    fn recommendation(current: i32, desired: i32) -> Recommendation {
        Recommendation {
            current,
            desired,
            least: 1,
            most: 20,
        }
    }

    fn rules(up: Value, down: Value) -> HorizontalPodAutoscalerBehavior {
        serde_json::from_value(json!({"scaleUp": up, "scaleDown": down})).expect("a behavior")
    }

    #[test]
    fn without_rules_it_doubles_at_most_and_waits_before_it_shrinks() {
        let mut history = History::default();
        history.begin(3, at(0));
        let mut evaluated = |second, recommendation| {
            let verdict = evaluate(&mut history, recommendation, None, WINDOW, at(second));
            (verdict.replicas, verdict.able.0, verdict.limited.0)
        };
        assert_eq!(
            evaluated(10, recommendation(3, 15)),
            (6, "ReadyForNewScale", "ScaleUpLimit")
        );
        assert_eq!(
            evaluated(20, recommendation(6, 2)),
            (12, "ScaleDownStabilized", "ScaleUpLimit")
        );
        assert_eq!(
            evaluated(310, recommendation(12, 2)),
            (2, "ReadyForNewScale", "DesiredWithinRange")
        );
        assert_eq!(
            evaluated(999, recommendation(2, 0)),
            (1, "ReadyForNewScale", "TooFewReplicas")
        );
        assert_eq!(
            evaluated(1999, recommendation(19, 99)),
            (20, "ReadyForNewScale", "TooManyReplicas")
        );
    }

    #[test]
    fn policies_count_what_was_done_in_their_period() {
        let four = json!({"policies": [{"type": "Pods", "value": 4, "periodSeconds": 60}], "stabilizationWindowSeconds": 0});
        let tenth = json!({"policies": [{"type": "Percent", "value": 10, "periodSeconds": 60}], "stabilizationWindowSeconds": 0});
        let behavior = rules(four, tenth);
        let mut history = History::default();
        let mut step = |second, recommendation: Recommendation| {
            let verdict = evaluate(
                &mut history,
                recommendation,
                Some(&behavior),
                WINDOW,
                at(second),
            );
            if verdict.replicas != recommendation.current {
                history.scaled(recommendation.current, verdict.replicas, at(second));
            }
            (verdict.replicas, verdict.limited.0)
        };
        assert_eq!(step(0, recommendation(2, 15)), (6, "ScaleUpLimit"));
        assert_eq!(step(30, recommendation(6, 15)), (6, "ScaleUpLimit"));
        assert_eq!(step(60, recommendation(6, 15)), (10, "ScaleUpLimit"));
        assert_eq!(step(200, recommendation(10, 1)), (9, "ScaleDownLimit"));
        assert_eq!(step(210, recommendation(9, 1)), (9, "ScaleDownLimit"));
    }

    #[test]
    fn windows_hold_back_in_both_directions() {
        let free = json!([{"type": "Percent", "value": 900, "periodSeconds": 15}]);
        let up = json!({"policies": free, "stabilizationWindowSeconds": 60});
        let behavior = rules(
            up,
            json!({"policies": [{"type": "Percent", "value": 100, "periodSeconds": 15}]}),
        );
        let mut history = History::default();
        history.begin(4, at(0));
        let mut evaluated = |second, recommendation| {
            let verdict = evaluate(
                &mut history,
                recommendation,
                Some(&behavior),
                WINDOW,
                at(second),
            );
            (verdict.replicas, verdict.able.0)
        };
        assert_eq!(
            evaluated(10, recommendation(4, 8)),
            (4, "ScaleUpStabilized")
        );
        assert_eq!(
            evaluated(69, recommendation(4, 9)),
            (8, "ScaleUpStabilized")
        );
        assert_eq!(
            evaluated(80, recommendation(8, 2)),
            (8, "ScaleDownStabilized")
        );
        assert_eq!(
            evaluated(400, recommendation(8, 2)),
            (2, "ReadyForNewScale")
        );
        let disabled = rules(
            json!({"selectPolicy": "Disabled"}),
            json!({"selectPolicy": "Disabled"}),
        );
        let verdict = evaluate(
            &mut History::default(),
            recommendation(5, 9),
            Some(&disabled),
            WINDOW,
            at(0),
        );
        assert_eq!((verdict.replicas, verdict.is_limited), (5, true));
    }
}
