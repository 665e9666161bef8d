//! Static pods: the files say which run, whether or not the API server is there.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use keelson_process::BoxError;

use super::super::memory::TERMINATED;
use super::super::message::Message;
use super::super::{mirrors, state_file};
use super::Dispatcher;
use crate::spec;

impl Dispatcher {
    /// Those that an agent before this one ran go on, or end if their files have gone meanwhile.
    pub(super) async fn take_up_files(&mut self) -> Result<(), BoxError> {
        self.in_files = self.files.read();
        for saved in state_file::known_pods(&self.context.node.root_dir)?.into_iter().filter(spec::is_static) {
            let wanted = self.in_files.iter().find(|pod| spec::uid(pod) == spec::uid(&saved)).cloned();
            let gone = wanted.is_none();
            self.admit(wanted.unwrap_or_else(|| Arc::new(saved)), true, gone, None);
        }
        self.follow_files().await;
        Ok(())
    }

    /// A pod begins only when the one before it of its name has gone: both may want the same ports and directories.
    pub(super) async fn follow_files(&mut self) {
        let running = self.static_pods();
        for uid in running.iter().map(|pod| spec::uid(pod)) {
            if !self.in_files.iter().any(|pod| spec::uid(pod) == uid) || self.was_shut_down(uid) {
                self.send(uid, Message::Gone).await;
            }
        }
        let key = |pod: &Pod| (pod.metadata.namespace.clone(), pod.metadata.name.clone());
        for pod in self.in_files.clone() {
            if !self.context.is_shutting_down() && !running.iter().any(|other| key(other) == key(&pod)) {
                let rejection = self.evaluate(&pod).await;
                self.admit(pod, true, false, rejection);
            }
        }
        self.mirrored.send_replace(self.static_pods());
        self.show_mirrors().await;
    }

    /// Tells the actors of static pods what the API has of them now.
    pub(super) async fn show_mirrors(&mut self) {
        for pod in self.static_pods() {
            let mirror = self.pods.get(spec::namespace(&pod), spec::name(&pod));
            let mirror = mirror.filter(|mirror| mirrors::shows(mirror, &pod, self.context.is_shutting_down()));
            let seen = Arc::new(mirrors::seen_through(&pod, mirror.as_deref()));
            if let Some(entry) = self.entries.get(spec::uid(&pod)).filter(|_| seen != pod) {
                *entry.newest.lock() = seen.clone();
                entry.link.send(Message::Pod(seen)).await;
            }
        }
    }

    pub(super) fn static_pods(&self) -> Vec<Arc<Pod>> {
        let all = self.entries.values().map(|entry| entry.newest.lock().clone());
        all.filter(|pod| spec::is_static(pod)).collect()
    }

    /// No workload makes another for one that a shutdown has ended: it is cleared away, and begins anew.
    fn was_shut_down(&self, uid: &str) -> bool {
        let verdict = || state_file::load(&state_file::directory(&self.context.node.root_dir, uid))?.verdict;
        !self.context.is_shutting_down() && verdict().is_some_and(|verdict| verdict.reason == TERMINATED)
    }
}
