//! Static pods: the files say which run, whether or not the API server is there.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use keelson_process::BoxError;
use nodeagent_resources::spec;

use super::Dispatcher;
use crate::memory::TERMINATED;
use crate::message::Message;
use crate::{mirrors, state_file};

impl Dispatcher {
    /// Starts the static pods at start-up. Pods from an earlier run of the agent are adopted, or
    /// terminated if their manifests are gone.
    pub(super) async fn recover_static_pods(&mut self) -> Result<(), BoxError> {
        self.manifest_pods = self.files.read();
        for saved in state_file::known_pods(&self.context.node.root_dir)?
            .into_iter()
            .filter(spec::is_static)
        {
            let wanted = self
                .manifest_pods
                .iter()
                .find(|pod| spec::uid(pod) == spec::uid(&saved))
                .cloned();
            let gone = wanted.is_none();
            self.start_actor(wanted.unwrap_or_else(|| Arc::new(saved)), true, gone, None);
        }
        self.sync_static_pods().await;
        Ok(())
    }

    /// Starts and terminates static pods to match the manifests. A pod starts only when its
    /// predecessor of the same name is gone, because both may need the same ports and directories.
    pub(super) async fn sync_static_pods(&mut self) {
        let running = self.static_pods();
        for uid in running.iter().map(|pod| spec::uid(pod)) {
            if !self.manifest_pods.iter().any(|pod| spec::uid(pod) == uid)
                || self.was_shut_down(uid)
            {
                self.send(uid, Message::Gone).await;
            }
        }
        let key = |pod: &Pod| (pod.metadata.namespace.clone(), pod.metadata.name.clone());
        for pod in self.manifest_pods.clone() {
            if !self.context.is_shutting_down()
                && !running.iter().any(|other| key(other) == key(&pod))
            {
                let rejection = self.check_admission(&pod).await;
                self.start_actor(pod, true, false, rejection);
            }
        }
        self.mirrored.send_replace(self.static_pods());
        self.forward_mirror_pods().await;
    }

    /// Sends each static pod's actor the current state of its mirror pod, if that has changed.
    pub(super) async fn forward_mirror_pods(&mut self) {
        for pod in self.static_pods() {
            let mirror = self.pods.get(spec::namespace(&pod), spec::name(&pod));
            let mirror = mirror
                .filter(|mirror| mirrors::shows(mirror, &pod, self.context.is_shutting_down()));
            let seen = Arc::new(mirrors::seen_through(&pod, mirror.as_deref()));
            if let Some(entry) = self.entries.get(spec::uid(&pod)).filter(|_| seen != pod) {
                *entry.newest.lock() = seen.clone();
                entry.link.send(Message::Pod(seen)).await;
            }
        }
    }

    /// Returns the static pods that have an actor.
    pub(super) fn static_pods(&self) -> Vec<Arc<Pod>> {
        let all = self
            .entries
            .values()
            .map(|entry| entry.newest.lock().clone());
        all.filter(|pod| spec::is_static(pod)).collect()
    }

    /// Returns true if an earlier node shutdown terminated this static pod. No controller replaces
    /// such a pod, so the dispatcher cleans it up and starts it again.
    fn was_shut_down(&self, uid: &str) -> bool {
        let verdict =
            || state_file::load(&state_file::directory(&self.context.node.root_dir, uid))?.verdict;
        !self.context.is_shutting_down()
            && verdict().is_some_and(|verdict| verdict.reason == TERMINATED)
    }
}
