//! One round for one autoscaler: read its target, ask its metrics, scale, report.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec};
use k8s_openapi::api::core::v1::ObjectReference;
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::{Client, ObjectKey, reference};
use keelson_formats::quantity::Quantity;
use keelson_objects::selector::label::{self, Selector};
use parking_lot::Mutex;

use super::Settings;
use super::count::{Tolerance, Tolerances};
use super::limits::{self, History, Recommendation};
use super::metrics::{self, Proposal, Scaled};
use super::status::{ABLE, ACTIVE, LIMITED, Report};
use crate::framework::{Context, Error, Reconciler, patching};
use crate::objects::{Pod, meta};
use crate::workloads::scales::{Scale, Scales, Target};

pub struct Autoscalers {
    client: Client,
    scalers: Informer<HorizontalPodAutoscaler>,
    pods: Informer<Pod>,
    events: EventRecorder,
    scales: Scales,
    settings: Settings,
    known: Mutex<HashMap<ObjectKey, Known>>,
}

/// What is remembered of an autoscaler.
#[derive(Clone, Default)]
struct Known {
    history: History,
    /// The pods of its target, when it was last seen.
    selector: Option<Selector>,
}

/// Why a target's pods are not to be had: a reason, the text of an event if there is one, and a
/// message.
type Unselected = (&'static str, Option<String>, String);

/// What is to be done about the scale, and why.
struct Decision {
    replicas: i32,
    why: String,
}

impl Autoscalers {
    pub fn new(
        context: &Context,
        scalers: Informer<HorizontalPodAutoscaler>,
        settings: Settings,
    ) -> Self {
        Self {
            client: context.client.clone(),
            scalers,
            pods: context.informer(),
            events: context.events("horizontal-pod-autoscaler"),
            scales: Scales::new(&context.client),
            settings,
            known: Mutex::default(),
        }
    }

    async fn round(
        &self,
        key: &ObjectKey,
        spec: &HorizontalPodAutoscalerSpec,
        about: &ObjectReference,
        report: &mut Report,
    ) {
        let object = &spec.scale_target_ref;
        let api_version = object.api_version.as_deref().unwrap_or_default();
        let target = Target {
            api_version,
            kind: &object.kind,
            namespace: &key.namespace,
            name: &object.name,
        };
        let scale = match self.scales.get(target).await {
            Ok(scale) => scale,
            Err(error) => {
                self.events
                    .warning(about, "FailedGetScale", error.to_string());
                let message = format!(
                    "the HPA controller was unable to get the target's current scale: {error}"
                );
                return report.set(ABLE, false, "FailedGetScale", message);
            }
        };
        let message = "the HPA controller was able to get the target's current scale";
        report.set(ABLE, true, "SucceededGetScale", message);
        let current = scale.spec.replicas;
        report.status.current_replicas = Some(current).filter(|current| *current != 0);
        let now = Timestamp::now();
        self.known
            .lock()
            .entry(key.clone())
            .or_default()
            .history
            .begin(current, now);
        let Some(Decision { replicas, why }) =
            self.decide(key, spec, &scale, about, report, now).await
        else {
            return;
        };
        report.status.desired_replicas = replicas;
        if replicas == current {
            if current > 0 && report.is_scaled_to_zero() {
                report.set_scaled_to_zero(false);
            }
            return;
        }
        // The condition is stored a round ahead. If it were lost after the scaling, the target
        // would count as paused for good.
        if replicas == 0 && !report.is_scaled_to_zero() {
            return report.set_scaled_to_zero(true);
        }
        let mut wanted = scale;
        wanted.spec.replicas = replicas;
        if let Err(error) = self.scales.set(target, &wanted).await {
            let message = format!("New size: {replicas}; reason: {why}; error: {error}");
            self.events.warning(about, "FailedRescale", message);
            let message =
                format!("the HPA controller was unable to update the target scale: {error}");
            report.status.desired_replicas = current;
            return report.set(ABLE, false, "FailedUpdateScale", message);
        }
        let message =
            format!("the HPA controller was able to update the target scale to {replicas}");
        report.set(ABLE, true, "SucceededRescale", message);
        self.events.normal(
            about,
            "SuccessfulRescale",
            format!("New size: {replicas}; reason: {why}"),
        );
        report.set_scaled_to_zero(replicas == 0);
        report.status.last_scale_time = Some(meta::time(now));
        self.known
            .lock()
            .entry(key.clone())
            .or_default()
            .history
            .scaled(current, replicas, now);
    }

    /// Nothing where it cannot be decided: the report says why.
    async fn decide(
        &self,
        key: &ObjectKey,
        spec: &HorizontalPodAutoscalerSpec,
        scale: &Scale,
        about: &ObjectReference,
        report: &mut Report,
        now: Timestamp,
    ) -> Option<Decision> {
        let (current, least, most) = (
            scale.spec.replicas,
            spec.min_replicas.unwrap_or(1),
            spec.max_replicas,
        );
        let decided = |replicas, why: &str| {
            Some(Decision {
                replicas,
                why: why.to_owned(),
            })
        };
        if current == 0 && !report.is_scaled_to_zero() {
            let message = "scaling is disabled since the replica count of the target is zero";
            report.set(ACTIVE, false, "ScalingDisabled", message);
            report.status.current_metrics = None;
            return decided(0, "");
        }
        if current > most {
            return decided(most, "Current number of replicas above Spec.MaxReplicas");
        }
        if current < least {
            return decided(least, "Current number of replicas below Spec.MinReplicas");
        }
        let Proposal {
            replicas: desired,
            name,
            ..
        } = match self.ask(key, spec, scale, about, report, now).await {
            Ok(proposal) => proposal,
            Err(message) => {
                self.events
                    .warning(about, "FailedComputeMetricsReplicas", message);
                return None;
            }
        };
        let message =
            format!("the HPA was able to successfully calculate a replica count from {name}");
        report.set(ACTIVE, true, "ValidMetricFound", message);
        let why = if desired > current {
            format!("{name} above target")
        } else {
            "All metrics below target".to_owned()
        };
        let recommendation = Recommendation {
            current,
            desired,
            least,
            most,
        };
        let window = self.settings.downscale_stabilization;
        let mut known = self.known.lock();
        let history = &mut known.entry(key.clone()).or_default().history;
        let verdict =
            limits::evaluate(history, recommendation, spec.behavior.as_ref(), window, now);
        report.set(ABLE, true, verdict.able.0, verdict.able.1);
        report.set(
            LIMITED,
            verdict.is_limited,
            verdict.limited.0,
            verdict.limited.1,
        );
        Some(Decision {
            replicas: verdict.replicas,
            why,
        })
    }

    /// The highest proposal. One that fails does not keep the others from asking for more, but from
    /// asking for less.
    async fn ask(
        &self,
        key: &ObjectKey,
        spec: &HorizontalPodAutoscalerSpec,
        scale: &Scale,
        about: &ObjectReference,
        report: &mut Report,
        now: Timestamp,
    ) -> Result<Proposal, String> {
        let pods = self
            .selected(key, scale)
            .map_err(|(reason, event, message)| {
                if let Some(event) = event {
                    self.events.warning(about, reason, event);
                }
                let reason = if reason == "SelectorRequired" {
                    "InvalidSelector"
                } else {
                    reason
                };
                report.set(ACTIVE, false, reason, message.clone());
                message
            })?;
        let scaled = Scaled {
            client: &self.client,
            namespace: &key.namespace,
            selector: &scale.status.selector,
            replicas: scale.spec.replicas,
            present: scale.status.replicas,
            pods: &pods,
            timeout: self.timeout(spec),
            now,
        };
        let (mut best, mut failures, mut statuses): (Option<Proposal>, Vec<_>, Vec<_>) =
            Default::default();
        let all = spec.metrics.as_deref().unwrap_or_default();
        for metric in all {
            match metrics::propose(&scaled, metric).await {
                Ok(proposal) => {
                    statuses.push(proposal.status.clone());
                    if best
                        .as_ref()
                        .is_none_or(|best| proposal.replicas > best.replicas)
                    {
                        best = Some(proposal);
                    }
                }
                Err(failure) => {
                    self.events
                        .warning(about, failure.reason, failure.message.clone());
                    // Its index stays, so that each value is seen beside its target.
                    statuses.push(Default::default());
                    failures.push(failure);
                }
            }
        }
        report.status.current_metrics = Some(statuses);
        match (best, failures.first()) {
            (Some(best), None) => Ok(best),
            (Some(best), Some(_)) if best.replicas >= scale.spec.replicas => Ok(best),
            (_, Some(first)) => {
                let message = format!(
                    "the HPA was unable to compute the replica count: {}",
                    first.message
                );
                report.set(ACTIVE, false, first.reason, message);
                let (failed, all) = (failures.len(), all.len());
                Err(format!(
                    "invalid metrics ({failed} invalid out of {all}), first error is: {}",
                    first.in_sum
                ))
            }
            (None, None) => Err("the HPA has no metrics".to_owned()),
        }
    }

    /// The pods of the target, which no other autoscaler may have.
    fn selected(&self, key: &ObjectKey, scale: &Scale) -> Result<Vec<Arc<Pod>>, Unselected> {
        if scale.status.selector.is_empty() {
            let message = "the HPA target's scale is missing a selector".to_owned();
            return Err((
                "SelectorRequired",
                Some("selector is required".to_owned()),
                message,
            ));
        }
        let selector = label::parse(&scale.status.selector).map_err(|error| {
            let message = format!(
                "couldn't convert selector into a corresponding internal selector object: {error}"
            );
            ("InvalidSelector", Some(message.clone()), message)
        })?;
        let matches =
            |selector: &Selector, pod: &Pod| selector.matches(&pod.metadata.labels.as_ref());
        let pods = self.pods.store();
        let pods: Vec<Arc<Pod>> = pods
            .namespace(&key.namespace)
            .filter(|pod| matches(&selector, pod))
            .cloned()
            .collect();
        let mut known = self.known.lock();
        known.entry(key.clone()).or_default().selector = Some(selector);
        let has_same = |(other, known): &(&ObjectKey, &Known)| {
            let selector = known
                .selector
                .as_ref()
                .filter(|_| other.namespace == key.namespace);
            selector.is_some_and(|selector| pods.iter().any(|pod| matches(selector, pod)))
        };
        let mut rivals: Vec<&ObjectKey> = known
            .iter()
            .filter(has_same)
            .map(|(other, _)| other)
            .collect();
        if rivals.iter().any(|rival| *rival != key) {
            rivals.sort();
            let rivals: Vec<String> = rivals
                .iter()
                .map(|one| format!("{{{} {}}}", one.name, one.namespace))
                .collect();
            let message = format!(
                "pods by selector {} are controlled by multiple HPAs: [{}]",
                scale.status.selector,
                rivals.join(" ")
            );
            return Err(("AmbiguousSelector", Some(message.clone()), message));
        }
        Ok(pods)
    }

    fn timeout(&self, spec: &HorizontalPodAutoscalerSpec) -> Tolerances {
        let behavior = spec.behavior.as_ref();
        let up = behavior.and_then(|behavior| behavior.scale_up.as_ref());
        let down = behavior.and_then(|behavior| behavior.scale_down.as_ref());
        let tolerance = |rules: Option<&k8s_openapi::api::autoscaling::v2::HPAScalingRules>| {
            let own = rules.and_then(|rules| rules.tolerance.as_ref()?.0.parse::<Quantity>().ok());
            own.map_or(self.settings.tolerance, |own| own.as_f64())
        };
        Tolerances {
            cpu_initialization: self.settings.cpu_initialization,
            initial_readiness: self.settings.initial_readiness,
            tolerance: Tolerance {
                above: tolerance(up),
                below: tolerance(down),
            },
        }
    }
}

impl Reconciler for Autoscalers {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(scaler) = self.scalers.get_key(key) else {
            self.known.lock().remove(key);
            return Ok(None);
        };
        let mut report = Report::new(scaler.status.as_ref(), Timestamp::now());
        report.status.observed_generation = scaler.metadata.generation;
        let was_scaled_to_zero = report.is_scaled_to_zero();
        self.round(key, &scaler.spec, &reference(scaler.as_ref()), &mut report)
            .await;
        match patching::write_status(
            &self.client,
            &*scaler,
            scaler.status.as_ref(),
            &report.status,
        )
        .await
        {
            // The next round sees what has changed.
            Err(error) if error.is_conflict() || error.is_not_found() => {
                return Ok(Some(self.settings.period));
            }
            outcome => outcome?,
        }
        let is_about_to_scale = report.is_scaled_to_zero() && !was_scaled_to_zero;
        Ok(Some(if is_about_to_scale {
            Duration::ZERO
        } else {
            self.settings.period
        }))
    }
}
