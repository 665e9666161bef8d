//! `/metrics/slis`: the health checks as metrics (KEP-3466).

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::Health;

const ENDPOINTS: [&str; 3] = ["healthz", "livez", "readyz"];

/// Counts the evaluations of health checks by check name, result and endpoint.
pub(super) type Tally = BTreeMap<(String, &'static str, &'static str), u64>;

impl Health {
    /// Returns the name of each check of an endpoint, and whether it passes.
    fn results(&self, endpoint: &str) -> Vec<(String, bool)> {
        let checks = self.checks.read();
        let named = checks
            .iter()
            .filter(|_| endpoint == "readyz")
            .map(|(name, state)| (name.clone(), state.is_ok()));
        named.chain([("ping".to_owned(), true)]).collect()
    }

    /// Adds one request to `endpoint` to the counters of its checks, except the excluded ones.
    pub(super) fn count(&self, endpoint: &str, excluded: &[String]) {
        let Some(endpoint) = ENDPOINTS.into_iter().find(|known| *known == endpoint) else {
            return;
        };
        for (name, passes) in self
            .results(endpoint)
            .into_iter()
            .filter(|(name, _)| !excluded.contains(name))
        {
            *self
                .tally
                .lock()
                .entry((name, if passes { "success" } else { "error" }, endpoint))
                .or_default() += 1;
        }
    }

    /// Renders `/metrics/slis`, which has the state and the counters of each health check as
    /// Prometheus metrics.
    pub fn indicators(&self) -> String {
        let mut text = "# HELP kubernetes_healthcheck Whether a health check passes\n".to_owned();
        text.push_str("# TYPE kubernetes_healthcheck gauge\n");
        for endpoint in ENDPOINTS {
            for (name, passes) in self.results(endpoint) {
                let _ = writeln!(
                    text,
                    "kubernetes_healthcheck{{name={name:?},type={endpoint:?}}} {}",
                    u8::from(passes)
                );
            }
        }
        text.push_str("# HELP kubernetes_healthchecks_total Results of the health checks that were asked for\n");
        text.push_str("# TYPE kubernetes_healthchecks_total counter\n");
        for ((name, status, endpoint), count) in self.tally.lock().iter() {
            let labels = format!("name={name:?},status={status:?},type={endpoint:?}");
            let _ = writeln!(text, "kubernetes_healthchecks_total{{{labels}}} {count}");
        }
        crate::metrics::usage::write_start_time(&mut text);
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Metrics;

    #[test]
    fn checks_are_shown_as_they_are_and_counted_when_asked_for() {
        let health = Health::new(Metrics::new("test"));
        let store = health.check("store");
        health.report("readyz", false);
        store.set_ok();
        let page = health.indicators();
        assert!(
            page.contains("kubernetes_healthcheck{name=\"store\",type=\"readyz\"} 1\n"),
            "{page}"
        );
        assert!(
            page.contains("_total{name=\"store\",status=\"error\",type=\"readyz\"} 1\n"),
            "{page}"
        );
        assert!(page.contains("\nprocess_start_time_seconds 1"), "{page}");
    }
}
