//! Finds the processes that are alive and hang.
//!
//! A [probe] asks each process whether its work makes progress. While one does not say so, the
//! kernel's view of its [threads] is sampled, from which the [detector] tells a hang from a slow
//! machine. What it finds is [noted](notes) for `keelson status` and `why`.

mod detector;
pub mod notes;
mod probe;
mod threads;

use std::time::{Duration, Instant};

use detector::{Detector, PROBE_PERIOD, SAMPLE_PERIOD, Sign, Verdict};
use keelson_machine::cluster::Layout;
use keelson_machine::plan::{ProcessSpec, Stage};
use keelson_machine::processes::{Child, Record, supervisor};
use keelson_machine::store::{Access, records};
use keelson_process::next_poll;
use notes::Note;
use probe::Probe;
use threads::Sample;

/// For tests: time passes so many times faster for the detector.
const SPEED: &str = "KEELSON_TEST_HANG_SPEED";

/// Resolves when the process has been killed because it hung. The kernel may show it for much
/// longer.
pub async fn kill_when_hung(layout: &Layout, spec: &ProcessSpec, child: &Child) {
    let mut note = Note::read(layout, &spec.name);
    let reason = until_hung(layout, spec, child.pid(), &mut note).await;
    let threads = threads::describe(child.pid());
    note.replace(layout, &spec.name, child.pid(), &reason);
    if spec.is("containerd") {
        child.dump_goroutines().await;
    }
    child.kill();
    // The disk of the logs may be what the process was waiting for, so they come last.
    tracing::error!(
        process = spec.name,
        reason,
        "the process hangs; replacing it"
    );
    notes::keep_threads(layout, &spec.name, &reason, &threads);
}

/// Returns what shows that it hangs.
async fn until_hung(layout: &Layout, spec: &ProcessSpec, pid: i32, note: &mut Note) -> String {
    let speed = std::env::var(SPEED)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(1_u32)
        .max(1);
    let mut probe = Probe::new(layout, spec);
    loop {
        note.set_stall(layout, &spec.name, pid, None);
        next_poll(PROBE_PERIOD / speed).await;
        let first = probe.sign_within(SAMPLE_PERIOD / speed).await;
        if first == Sign::Progress {
            continue;
        }
        let mut detector = Detector::new(&first, note.recent_replacements());
        let mut has_turn = spec.stage != Stage::Store;
        let (mut earlier, mut sampled) = (Sample::take(pid), Instant::now());
        loop {
            let sign = probe.sign_within(SAMPLE_PERIOD / speed).await;
            if sign == Sign::Progress {
                break;
            }
            tokio::time::sleep_until((sampled + SAMPLE_PERIOD / speed).into()).await;
            let (sample, elapsed) = (Sample::take(pid), sampled.elapsed());
            let activity = sample.activity_since(&earlier, elapsed);
            (earlier, sampled) = (sample, Instant::now());
            match detector.observe(elapsed * speed, &sign, activity) {
                Verdict::NoStall => break,
                Verdict::TooEarly => {}
                Verdict::Stalled(reason) => note.set_stall(layout, &spec.name, pid, Some(reason)),
                Verdict::Hung(reason) if has_turn => return reason,
                Verdict::Hung(_) => {
                    detector.wait_for_members(ailing_members_before(layout, spec).await);
                    has_turn = true;
                }
            }
        }
    }
}

/// Members of the store are replaced in the order of their peer URLs, on which all machines agree
/// even without a quorum. A member counts as ailing unless it says otherwise.
async fn ailing_members_before(layout: &Layout, spec: &ProcessSpec) -> u32 {
    let own = spec
        .arguments
        .iter()
        .rev()
        .find_map(|flag| flag.strip_prefix("--initial-advertise-peer-urls="));
    let mut ailing = records::peer_urls(layout, spec.owner());
    ailing.retain(|url| Some(url.as_str()) < own);
    if !ailing.is_empty()
        && let Ok(access) = Access::own(layout)
        && let Ok(mut members) = access.members().await
    {
        members.retain(|member| member.peer_ur_ls.iter().any(|url| ailing.contains(url)));
        for report in access.reports_of(members).await {
            if report.status.is_ok_and(|status| {
                !status
                    .errors
                    .iter()
                    .any(|error| keelson_process::liveness::Stall::is_text_of_one(error))
            }) {
                ailing.retain(|url| !report.member.peer_ur_ls.contains(url));
            }
        }
    }
    u32::try_from(ailing.len()).unwrap_or(u32::MAX)
}

/// Whether the supervisor itself runs, and does not respond. That of an earlier release cannot be
/// asked.
pub async fn is_supervisor_silent(layout: &Layout) -> bool {
    const TIMEOUT: Duration = Duration::from_secs(10);
    let socket = layout.liveness_socket(supervisor::NAME);
    Record::of_running(layout, supervisor::NAME)
        .is_some_and(|record| Sample::take(record.pid).is_stopped())
        || tokio::time::timeout(TIMEOUT, keelson_process::liveness::ask(&socket))
            .await
            .is_err()
}
