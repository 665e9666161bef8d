//! Thresholds that evict only when they have been crossed for a while: `--eviction-soft`.

use std::time::{Duration, Instant};

use keelson_formats::durations;
use nodeagent_host::machine::thresholds::Thresholds;

use super::survey::{Finding, Source, Survey};

pub struct Soft {
    threshold: Thresholds,
    timeout: Duration,
    since: Option<Instant>,
}

impl Soft {
    /// From `memory.available<1Gi` and `memory.available=90s`.
    pub fn parse(thresholds: &[String], periods: &[String]) -> Result<Vec<Soft>, String> {
        let one = |text: &String| {
            let signal = text.split('<').next().unwrap_or_default();
            let period = periods
                .iter()
                .find_map(|period| period.strip_prefix(signal)?.strip_prefix('='));
            let period = period
                .ok_or_else(|| format!("--eviction-soft-grace-period has no time for {signal}"))?;
            let threshold = Thresholds::parse(std::slice::from_ref(text))?;
            Ok(Soft {
                threshold,
                timeout: durations::parse(period)?,
                since: None,
            })
        };
        thresholds
            .iter()
            .filter(|text| !text.is_empty())
            .map(one)
            .collect()
    }

    /// Returns what is short, and whether it has been for long enough.
    pub(super) fn findings(&mut self, survey: &Survey, now: Instant) -> (Vec<Finding>, bool) {
        let mut findings = survey.findings(&self.threshold);
        // Only the hard threshold is set aside within the pods' cgroup.
        findings.retain(|finding| finding.source != Source::Pods);
        let is_due = self.is_due(!findings.is_empty(), now);
        (findings, is_due)
    }

    fn is_due(&mut self, is_short: bool, now: Instant) -> bool {
        self.since = is_short.then(|| self.since.unwrap_or(now));
        self.since
            .is_some_and(|since| now.duration_since(since) >= self.timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_begins_anew_after_a_relief() {
        let mut all = Soft::parse(
            &["memory.available<50%".into()],
            &["memory.available=1m".into()],
        )
        .expect("read");
        let begun = Instant::now();
        for (second, is_short, is_due) in [
            (0, true, false),
            (30, false, false),
            (70, true, false),
            (130, true, true),
        ] {
            assert_eq!(
                all[0].is_due(is_short, begun + Duration::from_secs(second)),
                is_due,
                "at {second} s"
            );
        }
    }
}
