//! What `keelson why` says during a fault.

use std::time::{Duration, Instant};

use keelson_harness::{eventually_within, require};
use serde_json::Value;

use super::faults::Fault;
use super::site::Site;

/// A node is NotReady after 50 seconds.
const TIMEOUT: Duration = Duration::from_secs(70);

#[derive(Clone, Copy, Debug, Default)]
pub struct Diagnosis {
    /// It has come to name the true cause first.
    pub is_right: bool,
    /// Before that, it has given something else as a cause, and not as a symptom.
    pub has_misled: bool,
}

/// Asks until it names the fault, and prints what it has said. Returns `None` if there is nothing
/// to name, or no server to ask.
pub fn ask_why(site: &Site, fault: &Fault) -> Option<Diagnosis> {
    let is_the_only_server = site.features.servers() == Vec::from_iter(site.victim);
    if fault.causes.is_empty() || (fault.silences_its_machine && is_the_only_server) {
        return None;
    }
    let (began, mut said, mut diagnosis) = (Instant::now(), String::new(), Diagnosis::default());
    let _ = eventually_within(TIMEOUT, "why names the fault", || {
        let printed = site.keelson("why --output=json").inspect_err(|error| {
            println!(
                "    why fails after {:.0?}: {}",
                began.elapsed(),
                error.to_string().lines().last().unwrap_or_default()
            );
        })?;
        let report: Value = serde_json::from_str(&printed)?;
        // The policy keeps the intruder out all the time, and `why` is right to say so.
        let is_news = |cause: &&Value| {
            cause["reason"] != "IngressDenied"
                || !cause["message"].to_string().contains("from pod/intruder")
        };
        let first = report["causes"]
            .as_array()
            .into_iter()
            .flatten()
            .find(is_news)
            .unwrap_or(&Value::Null);
        let (reason, is_symptom) = (
            first["reason"].as_str().unwrap_or("nothing"),
            first["symptom"] == true,
        );
        diagnosis.is_right = fault.causes.contains(&reason);
        diagnosis.has_misled |= !diagnosis.is_right && !is_symptom && !first.is_null();
        if said != reason {
            let kind = if is_symptom { "symptom" } else { "cause" };
            println!(
                "    why, after {:.0?}: {kind} {reason}: {}",
                began.elapsed(),
                first["message"]
            );
            reason.clone_into(&mut said);
        }
        require(diagnosis.is_right, "it does not")
    });
    Some(diagnosis)
}
