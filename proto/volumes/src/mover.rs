//! The controller's decisions about a [move](crate::moves).

use crate::moves::{FOR_DRAIN, Move, Report, Stage, State};
use crate::table::Activity;
use crate::volume::Volume;

/// For about this long after a move, a scheduler with a stale cache can still bind a pod to the
/// source node.
const SCHEDULER_LAG_SECONDS: i64 = 20;
/// The longest that a new pod waits for the other pods of its volume to be evicted. A
/// PodDisruptionBudget may be waiting for the new pod.
const MAX_HELD_SECONDS: i64 = 60;

pub struct Pod {
    pub name: String,
    /// The pod's node, which is empty until the pod is scheduled.
    pub node: String,
    /// The pod's creation time, in seconds since the epoch.
    pub created: i64,
    pub has_controller: bool,
}

pub struct Situation {
    pub volume: Volume,
    pub is_deleted: bool,
    /// Whether the volume's node is cordoned, or `None` if the Node is gone.
    pub is_node_cordoned: Option<bool>,
    /// True if the move's target exists, and is not cordoned.
    pub is_target_open: bool,
    /// The pods that use the volume, and have neither ended nor been deleted.
    pub pods: Vec<Pod>,
    /// The other local volumes of these pods, which must move too. A shared volume has no siblings.
    pub siblings: Vec<Volume>,
}

#[derive(Debug, PartialEq)]
pub enum Step {
    Nothing,
    /// Checks again soon, because the next step depends on other objects.
    Wait,
    /// Holds new pods back, so that the present ones can be evicted.
    Stop(Move),
    /// Evicts the pods with these indexes.
    Evict(Vec<usize>),
    /// Points the volume to the node that has its data.
    Switch {
        to: String,
        generation: u64,
    },
    GiveUp(String),
    /// Deletes the pods with these indexes, which are bound to a node that the volume has left.
    Delete(Vec<usize>),
    /// Requests a move to this node, where another volume of its pod had to stay.
    Return(String),
}

impl Situation {
    pub fn next_step(&self, now: i64) -> Step {
        let state = &self.volume.moves;
        // A failover either ends the move, or is abandoned and lets it go on.
        if self.volume.failover.is_some() || self.volume.unreadable.is_some() {
            return Step::Nothing;
        }
        // The source has committed, so even a cancelled move is finished.
        if let Some(Report::Left { to, generation }) = &state.report {
            return Step::Switch {
                to: to.clone(),
                generation: *generation,
            };
        }
        let Some(current) = &state.current else {
            return self.after_arrival();
        };
        if let Some(why) = self.obstacle(current, now) {
            return Step::GiveUp(why);
        }
        let is_ready =
            |state: &State| state.stage() == Some(&Stage::Ready) || state.left_for().is_some();
        if !is_ready(state)
            || !self
                .siblings_on_source()
                .all(|sibling| is_ready(&sibling.moves))
        {
            Step::Wait
        } else if current.stopping_since.is_none() {
            Step::Stop(Move {
                stopping_since: Some(now),
                ..current.clone()
            })
        } else if state.request.as_deref() == Some(FOR_DRAIN) && !self.volume.is_shared() {
            Step::Wait
        } else {
            Step::Evict(self.pods_where(|pod| self.reaches_source(pod)))
        }
    }

    /// Returns true if the pod gets the volume from its present node.
    fn reaches_source(&self, pod: &Pod) -> bool {
        pod.node == self.volume.node || (self.volume.is_shared() && !pod.node.is_empty())
    }

    /// Returns why the move must be given up, if it must.
    fn obstacle(&self, current: &Move, now: i64) -> Option<String> {
        let state = &self.volume.moves;
        if let Err(other) = self.volume.may_go_on(Activity::Move) {
            return Some(format!("it is {other}"));
        }
        if let Some(Stage::Failed(why)) = state.stage() {
            return Some(format!("the copy to {} has failed: {why}", current.to));
        }
        if state.request.is_none()
            || state
                .requested_node()
                .is_some_and(|node| node != current.to)
            || self.is_deleted
        {
            return Some("the move was cancelled".to_owned());
        }
        match self.is_node_cordoned {
            None => return Some("its node is gone".to_owned()),
            Some(false) if state.request.as_deref() == Some(FOR_DRAIN) => {
                return Some("its node was uncordoned".to_owned());
            }
            Some(_) => {}
        }
        // Once one of a pod's volumes is on the target, the pod can run nowhere else.
        let is_there =
            |other: &Volume| other.node == current.to || other.moves.left_for().is_some();
        if !self.is_target_open && !self.siblings.iter().any(is_there) {
            return Some(format!("{} is cordoned or gone", current.to));
        }
        let follows = |other: &State| {
            let target = other.current.as_ref().map(|other| &other.to);
            other.left_for().is_some()
                || (other.request.is_some() && target.is_none_or(|to| *to == current.to))
        };
        if let Some(sibling) = self
            .siblings_on_source()
            .find(|sibling| !follows(&sibling.moves))
        {
            return Some(format!(
                "its pod also uses the volume {}, which does not follow",
                sibling.name
            ));
        }
        self.obstacle_to_stopping(current.stopping_since?, now)
    }

    /// Returns why the pods, which have been held back since this time, will not all come to a
    /// stop.
    fn obstacle_to_stopping(&self, since: i64, now: i64) -> Option<String> {
        let is_overdue =
            |pod: &Pod| pod.node.is_empty() && now - since.max(pod.created) > MAX_HELD_SECONDS;
        if !self.is_unused() && self.pods.iter().any(is_overdue) {
            return Some(
                "its pods are not all evicted at once, which a PodDisruptionBudget may forbid"
                    .to_owned(),
            );
        }
        let late = self
            .pods
            .iter()
            .find(|pod| self.reaches_source(pod) && is_created_after(pod, since))?;
        Some(format!(
            "the pod {} was put on its node without Keelson's scheduler",
            late.name
        ))
    }

    /// Returns the step that cleans up after a move, which can leave pods on the old node, or a
    /// pod's volumes on two nodes.
    fn after_arrival(&self) -> Step {
        let Volume {
            node, moves: state, ..
        } = &self.volume;
        let Some(arrival) = state.arrival.as_ref().filter(|_| !self.volume.is_shared()) else {
            return Step::Nothing;
        };
        // A pod that was created well after the move names the old node in its own spec, so
        // deleting it would not help.
        let stranded = self.pods_where(|pod| {
            !["", node].contains(&pod.node.as_str())
                && pod.has_controller
                && !is_created_after(pod, arrival.at)
        });
        if !stranded.is_empty() {
            return Step::Delete(stranded);
        }
        let apart = self.siblings.iter().find(|sibling| sibling.node != *node);
        match apart.filter(|_| state.request.is_none() && state.failure.is_none()) {
            Some(sibling) if sibling.moves.request.is_some() => Step::Wait,
            Some(sibling)
                if sibling
                    .moves
                    .failure
                    .as_ref()
                    .is_some_and(|failure| failure.had_begun)
                    && self.is_unused() =>
            {
                Step::Return(sibling.node.clone())
            }
            _ => Step::Nothing,
        }
    }

    fn is_unused(&self) -> bool {
        self.pods.iter().all(|pod| pod.node.is_empty())
    }

    fn siblings_on_source(&self) -> impl Iterator<Item = &Volume> {
        self.siblings
            .iter()
            .filter(|sibling| sibling.node == self.volume.node)
    }

    fn pods_where(&self, is_meant: impl Fn(&Pod) -> bool) -> Vec<usize> {
        (0..self.pods.len())
            .filter(|index| is_meant(&self.pods[*index]))
            .collect()
    }
}

/// Returns true if the pod was created so long after `time` that the scheduler knew what had
/// happened then.
fn is_created_after(pod: &Pod, time: i64) -> bool {
    pod.created > time.saturating_add(SCHEDULER_LAG_SECONDS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::moves::{Arrival, Failure};

    fn moving(request: &str, stopping_since: Option<i64>, stage: Stage) -> State {
        let (current, report) = (
            Move {
                id: "1".into(),
                to: "b".into(),
                stopping_since,
            },
            Report::Progress {
                id: "1".into(),
                stage,
            },
        );
        State {
            request: Some(request.into()),
            current: Some(current),
            report: Some(report),
            ..State::default()
        }
    }

    /// The volume is on `a`. Its one pod was created at the time 100.
    fn situation(state: State, pod_node: &str, sibling: Option<(&str, State)>) -> Situation {
        let volume = |(node, moves): (&str, State)| Volume {
            node: node.into(),
            moves,
            ..Volume::default()
        };
        let pod = Pod {
            name: "p".into(),
            node: pod_node.into(),
            created: 100,
            has_controller: true,
        };
        let siblings = sibling.map(volume).into_iter().collect();
        Situation {
            volume: volume(("a", state)),
            is_deleted: false,
            is_node_cordoned: Some(true),
            is_target_open: true,
            pods: vec![pod],
            siblings,
        }
    }

    fn step(state: State, pod_node: &str, sibling: Option<(&str, State)>) -> Step {
        situation(state, pod_node, sibling).next_step(200)
    }

    #[test]
    fn a_cordoned_node_gets_a_volume_only_to_join_it_with_its_siblings() {
        let step = |sibling| {
            Situation {
                is_target_open: false,
                ..situation(moving("b", None, Stage::Ready), "", sibling)
            }
            .next_step(200)
        };
        assert!(matches!(step(None), Step::GiveUp(_)));
        assert!(matches!(step(Some(("b", State::default()))), Step::Stop(_)));
    }

    #[test]
    fn a_pod_does_not_wait_for_ever_for_a_replica_that_is_not_evicted() {
        let mut waiting = situation(moving("b", Some(100), Stage::Ready), "", None);
        assert_eq!(waiting.next_step(200), Step::Evict(vec![]));
        waiting
            .pods
            .extend(situation(State::default(), "a", None).pods);
        assert_eq!(waiting.next_step(150), Step::Evict(vec![1]));
        assert!(matches!(waiting.next_step(200), Step::GiveUp(_)));
    }

    #[test]
    fn pods_are_stopped_only_when_all_of_their_volumes_are_copied() {
        let (copying, ready) = (
            moving("b", None, Stage::Copying { sent: 0, total: 1 }),
            moving("b", None, Stage::Ready),
        );
        assert_eq!(step(copying.clone(), "a", None), Step::Wait);
        assert_eq!(step(ready.clone(), "a", Some(("a", copying))), Step::Wait);
        assert!(matches!(
            step(ready.clone(), "a", Some(("a", ready))),
            Step::Stop(_)
        ));
        assert_eq!(
            step(moving("b", Some(200), Stage::Ready), "a", None),
            Step::Evict(vec![0])
        );
        assert_eq!(
            step(moving(FOR_DRAIN, Some(200), Stage::Ready), "a", None),
            Step::Wait
        );
    }

    #[test]
    fn a_shared_volume_stops_its_pods_on_all_nodes_and_strands_none() {
        let step = |state, pod_node| {
            let mut shared = situation(state, pod_node, None);
            shared.volume.sharing = Some(Default::default());
            shared.next_step(200)
        };
        for request in ["b", FOR_DRAIN] {
            assert_eq!(
                step(moving(request, Some(200), Stage::Ready), "c"),
                Step::Evict(vec![0])
            );
            assert_eq!(
                step(moving(request, Some(200), Stage::Ready), ""),
                Step::Evict(vec![])
            );
        }
        let arrived = State {
            arrival: Some(Arrival {
                generation: 1,
                at: 200,
            }),
            ..State::default()
        };
        assert_eq!(step(arrived, "c"), Step::Nothing);
    }

    #[test]
    fn a_move_is_given_up_only_before_its_commit() {
        let ready = moving("b", None, Stage::Ready);
        let cancelled = State {
            request: None,
            ..ready.clone()
        };
        let with_pinned_pod = moving("b", Some(1), Stage::Ready);
        for state in [
            cancelled.clone(),
            moving("c", None, Stage::Ready),
            moving("b", None, Stage::Failed("full".into())),
            with_pinned_pod,
        ] {
            assert!(
                matches!(step(state.clone(), "a", None), Step::GiveUp(_)),
                "{state:?}"
            );
        }
        assert!(matches!(
            step(ready, "a", Some(("a", State::default()))),
            Step::GiveUp(_)
        ));
        let committed = State {
            report: Some(Report::Left {
                to: "b".into(),
                generation: 7,
            }),
            ..cancelled
        };
        assert_eq!(
            step(committed, "a", None),
            Step::Switch {
                to: "b".into(),
                generation: 7
            }
        );
    }

    #[test]
    fn no_pod_stays_apart_from_its_volumes() {
        let arrived = |at| State {
            arrival: Some(Arrival { generation: 1, at }),
            ..State::default()
        };
        assert_eq!(step(arrived(200), "a", None), Step::Nothing);
        assert_eq!(step(arrived(200), "old", None), Step::Delete(vec![0]));
        assert_eq!(step(arrived(1), "old", None), Step::Nothing);
        let failed = State {
            failure: Some(Failure {
                message: String::new(),
                at: 200,
                had_begun: true,
            }),
            ..State::default()
        };
        assert_eq!(
            step(
                arrived(200),
                "",
                Some(("old", moving("a", None, Stage::Ready)))
            ),
            Step::Wait
        );
        assert_eq!(
            step(arrived(200), "", Some(("old", failed.clone()))),
            Step::Return("old".into())
        );
        assert_eq!(
            step(arrived(200), "a", Some(("old", failed))),
            Step::Nothing
        );
    }
}
