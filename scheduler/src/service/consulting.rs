//! Pods in which extenders have a say. They are decided one at a time, as upstream decides all
//! pods: extenders count on that, and each decision sees those before it. Other pods do not wait
//! for them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::Instant;

use super::placing::{Failure, random_index};
use super::{Message, Scheduler};
use crate::cluster::PodInfo;
use crate::decide::{Rejections, best, filter_and_score, rejections_with, still_does};
use crate::extenders::Advice;
use crate::filters::Plugin;
use crate::hints::Changes;
use crate::{outcome, preempt};

/// The queue counts these pods as being tried.
#[derive(Default)]
pub(super) struct Line {
    /// The waiting pods, each with the number of its attempt, sorted by priority and then by
    /// arrival.
    waiting: BTreeMap<(Reverse<i32>, u64), (Arc<PodInfo>, u32)>,
    arrivals: u64,
    is_asking: bool,
    /// The cluster has changed since the pod whose turn it is was evaluated.
    pub is_outdated: bool,
}

impl Line {
    pub fn join(&mut self, pod: Arc<PodInfo>, attempts: u32) {
        self.arrivals += 1;
        self.waiting
            .insert((Reverse(pod.priority), self.arrivals), (pod, attempts));
    }
}

pub(crate) enum Reply {
    Nodes(Advice),
    /// For a pod that fits nowhere.
    Victims(Failure),
}

/// What becomes of a pod that fits nowhere.
enum Next {
    Leave(Failure),
    Vet(Failure, Vec<preempt::Offer>),
}

impl Scheduler {
    /// Takes the first pod of the line, unless a response is awaited. True if another could be
    /// taken now.
    pub(super) fn consult_next(&mut self) -> bool {
        if !self.line.is_asking
            && let Some((_, (pod, attempts))) = self.line.waiting.pop_first()
            && let Some(pod) = self.still_waiting(&pod)
        {
            self.line.is_outdated = false;
            self.consult(pod, attempts);
        }
        !self.line.is_asking && !self.line.waiting.is_empty()
    }

    fn still_waiting(&self, pod: &PodInfo) -> Option<Arc<PodInfo>> {
        self.queue
            .get(&pod.key)
            .filter(|present| present.uid() == pod.uid())
            .cloned()
    }

    fn consult(&mut self, pod: Arc<PodInfo>, attempts: u32) {
        let start = self.next_start(&pod);
        let choices = match filter_and_score(&self.cluster, &pod, start) {
            Ok(choices) => choices,
            Err(rejections) => {
                let next = self.after(&pod, &rejections);
                return self.follow(pod, attempts, next);
            }
        };
        let nodes = choices
            .into_iter()
            .filter_map(|(node, score)| Some((node.node.clone()?, score)))
            .collect();
        let (outcomes, extenders, asking) =
            (self.outcomes.clone(), self.extenders.clone(), pod.clone());
        self.ask(pod, attempts, async move {
            outcomes
                .advice(&extenders, &asking, nodes)
                .await
                .map(Reply::Nodes)
        });
    }

    fn ask(
        &mut self,
        pod: Arc<PodInfo>,
        attempts: u32,
        asking: impl Future<Output = Result<Reply, crate::extenders::Error>> + Send + 'static,
    ) {
        self.line.is_asking = true;
        let news = self.turns.news.clone();
        keelson_process::spawn(async move {
            // All other pods of extenders wait for this message.
            let response = keelson_process::supervision::caught("extender-call", asking)
                .await
                .and_then(|reply| reply.map_err(|error| error.to_string()));
            // A closed channel means that the process ends.
            let _ = news.send(Message::Responded {
                pod,
                attempts,
                response,
            });
        });
    }

    fn after(&self, pod: &PodInfo, rejections: &Rejections<'_>) -> Next {
        if !self
            .extenders
            .iter()
            .any(|extender| extender.preempts() && extender.is_concerned(pod))
        {
            return Next::Leave(Failure::of(&self.cluster, pod, rejections));
        }
        let (mut plugins, message) = rejections.summary(self.cluster.node_count());
        match preempt::offers(&self.cluster, pod, rejections) {
            Err(why) => Next::Leave(Failure {
                plugins,
                message,
                room: Err(why),
            }),
            Ok(offers) => {
                plugins.insert(Plugin::Extender);
                let room = Err("no candidate node for preemption".to_owned());
                Next::Vet(
                    Failure {
                        plugins,
                        message,
                        room,
                    },
                    offers,
                )
            }
        }
    }

    fn follow(&mut self, pod: Arc<PodInfo>, attempts: u32, next: Next) {
        match next {
            Next::Leave(failure) => {
                self.handle_unschedulable(pod.clone(), failure);
                // What changed while extenders were asked could not wake it.
                if self.line.is_outdated {
                    self.queue.failed(pod, attempts, Instant::now());
                }
            }
            Next::Vet(failure, offers) => {
                let (outcomes, extenders, asking) =
                    (self.outcomes.clone(), self.extenders.clone(), pod.clone());
                self.ask(pod, attempts, async move {
                    let best =
                        preempt::best_of(outcomes.vetted(&extenders, &asking, offers).await?);
                    Ok(Reply::Victims(Failure {
                        room: best.map_or(failure.room, Ok),
                        ..failure
                    }))
                });
            }
        }
    }

    pub(super) fn responded(
        &mut self,
        pod: &PodInfo,
        attempts: u32,
        response: Result<Reply, String>,
        changes: &mut Changes,
    ) {
        self.line.is_asking = false;
        let Some(pod) = self.still_waiting(pod) else {
            return;
        };
        match response {
            Ok(Reply::Nodes(advice)) => self.advised(pod, attempts, advice, changes),
            Ok(Reply::Victims(failure)) => self.follow(pod, attempts, Next::Leave(failure)),
            Err(why) => {
                self.counts
                    .failed(&pod, "error", self.queue.began(&pod.key));
                self.outcomes.extenders_failed(pod.clone(), why);
                self.queue.failed(pod, attempts, Instant::now());
            }
        }
    }

    fn advised(&mut self, pod: Arc<PodInfo>, attempts: u32, advice: Advice, changes: &mut Changes) {
        let Advice {
            mut choices,
            rejections,
        } = advice;
        if choices.is_empty() {
            // While room is kept for it on a node, no other is evaluated.
            let promised = self.cluster.promised(&pod);
            if promised
                .is_some_and(|promised| rejections.iter().any(|(node, _)| node == promised.name()))
            {
                changes.nodes.extend(self.cluster.end_nomination(&pod.key));
                self.outcomes.end_nomination(pod.clone());
                return self.queue.failed(pod, attempts, Instant::now());
            }
            let next = self.after(&pod, &rejections_with(&self.cluster, &pod, rejections));
            return self.follow(pod, attempts, next);
        }
        // Others were placed meanwhile.
        choices.retain(|(node, _)| still_does(&self.cluster, &pod, node));
        match best(&choices, random_index) {
            None => self.queue.failed(pod, attempts, Instant::now()),
            Some(node) => {
                let span = outcome::span(&pod);
                self.place(pod, attempts, node.clone(), span, changes);
            }
        }
    }
}
