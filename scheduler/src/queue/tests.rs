//! The order of the queue, and what wakes a pod.

use super::*;
use crate::testing::pod;
use serde_json::json;

fn names(queue: &mut Queue, now: Instant) -> Vec<String> {
    std::iter::from_fn(|| queue.pop(now))
        .map(|(pod, _)| pod.key.name.to_string())
        .collect()
}

#[test]
fn priority_comes_before_age() {
    let mut queue = Queue::default();
    let now = Instant::now();
    queue.set(pod("old", json!({})));
    queue.set(pod("young", json!({})));
    queue.set(pod("urgent", json!({"priority": 10})));
    assert_eq!(names(&mut queue, now), ["urgent", "old", "young"]);
}

#[test]
fn an_unschedulable_pod_waits_for_help() {
    let mut queue = Queue::default();
    let now = Instant::now();
    queue.set(pod("a", json!({})));
    let (a, attempts) = queue.pop(now).unwrap();
    assert_eq!(attempts, 1);
    queue.unschedulable(&a.key, BTreeSet::from([Plugin::NodeResourcesFit]), now);
    queue.release(now, |_, failed| failed.contains(&Plugin::NodePorts));
    assert!(queue.pop(now).is_none(), "what does not help does not wake");
    queue.set(pod("a", json!({})));
    assert!(
        queue.pop(now).is_none(),
        "a change that decides nothing does not wake"
    );
    queue.set(pod("b", json!({})));
    queue.release(now, |_, failed| failed.contains(&Plugin::NodeResourcesFit));
    assert_eq!(
        names(&mut queue, now),
        ["b", "a"],
        "the back-off counts while others are to be tried"
    );
}

#[test]
fn the_back_off_doubles_with_each_attempt_up_to_its_limit() {
    let mut queue = Queue::default();
    let mut now = Instant::now();
    queue.set(pod("a", json!({})));
    for seconds in [1, 2, 4, 8, 10, 10] {
        let (a, _) = queue.pop(now).unwrap();
        queue.unschedulable(&a.key, BTreeSet::from([Plugin::InterPodAffinity]), now);
        queue.release(now, |_, _| true);
        assert_eq!(queue.depth().backoff, 1);
        assert_eq!(queue.next_due(), Some(now + Duration::from_secs(seconds)));
        now += Duration::from_secs(seconds);
    }
}

#[test]
fn an_error_is_waited_out() {
    let mut queue = Queue::default();
    let now = Instant::now();
    queue.set(pod("a", json!({})));
    let (a, attempts) = queue.pop(now).unwrap();
    queue.failed(a, attempts, now);
    assert!(queue.pop(now).is_none());
    assert!(queue.pop(now + BACKOFF.first).is_some());
    assert_eq!(BACKOFF.after(100), Duration::from_secs(10));
}

#[test]
fn after_five_minutes_it_is_tried_whatever_happened() {
    let mut queue = Queue::default();
    let now = Instant::now();
    queue.set(pod("a", json!({})));
    let (a, _) = queue.pop(now).unwrap();
    queue.unschedulable(&a.key, BTreeSet::new(), now);
    queue.flush(now + Duration::from_secs(299));
    assert!(queue.pop(now + Duration::from_secs(299)).is_none());
    queue.flush(now + FLUSH_AFTER);
    assert!(queue.pop(now + FLUSH_AFTER).is_some());
}

#[test]
fn gates_hold_until_the_last_is_gone() {
    let mut queue = Queue::default();
    let now = Instant::now();
    queue.set(pod("a", json!({"schedulingGates": [{"name": "x"}]})));
    assert!(queue.pop(now).is_none());
    assert_eq!(queue.depth().gated, 1);
    queue.set(pod("a", json!({})));
    assert!(queue.pop(now).is_some());
}

#[test]
fn the_stages_are_known_without_a_walk_over_the_queue() {
    let mut queue = Queue::default();
    let now = Instant::now();
    (0..100).for_each(|number| queue.set(pod(&format!("pod-{number}"), json!({}))));
    queue.set(pod("gated", json!({"schedulingGates": [{"name": "x"}]})));
    let [left, removed, helped, failed] = [(); 4].map(|()| queue.pop(now).unwrap().0);
    for pod in [&left, &removed, &helped] {
        queue.unschedulable(&pod.key, BTreeSet::new(), now);
    }
    queue.failed(failed, 1, now);
    queue.remove(&removed.key);
    queue.release(now, |pod, _| pod.key == helped.key);
    assert_eq!(
        queue.stages.depth,
        Depth {
            active: 96,
            backoff: 2,
            unschedulable: 1,
            gated: 1
        }
    );
    assert_eq!(
        queue.stages.unschedulable,
        BTreeSet::from([left.key.clone()]),
        "all that an event has to evaluate"
    );
}
