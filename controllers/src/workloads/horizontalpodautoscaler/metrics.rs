//! What each metric of an autoscaler asks for, or why that cannot be told.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    ExternalMetricSource, ExternalMetricStatus, MetricIdentifier, MetricSpec, MetricStatus,
    MetricTarget, MetricValueStatus, ObjectMetricSource, ObjectMetricStatus, PodsMetricSource,
    PodsMetricStatus,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as WireQuantity;
use keelson_client::Client;
use keelson_formats::quantity::Quantity;

use super::adapters::Metric;
use super::count::{self, Aim, Tolerances};
use super::status;
use super::usage::{self, Measured};
use crate::objects::Pod;

/// What is scaled, as it is now.
pub struct Scaled<'a> {
    pub client: &'a Client,
    pub namespace: &'a str,
    /// As in a query.
    pub selector: &'a str,
    pub replicas: i32,
    /// The number of replicas that exist, regardless of the desired number.
    pub present: i32,
    pub pods: &'a [Arc<Pod>],
    pub timeout: Tolerances,
    pub now: Timestamp,
}

/// What a metric asks for.
#[derive(Debug)]
pub struct Proposal {
    pub replicas: i32,
    /// As events call the metric.
    pub name: String,
    pub status: MetricStatus,
}

/// A reason for the condition and an event, and what is wrong.
#[derive(Debug)]
pub struct Failure {
    pub reason: &'static str,
    pub message: String,
    /// The same for who reads of all metrics.
    pub in_sum: String,
}

impl Failure {
    fn new(reason: &'static str, what: &str, message: String) -> Failure {
        Failure {
            reason,
            in_sum: format!("failed to get {what}: {message}"),
            message,
        }
    }
}

pub async fn propose(scaled: &Scaled<'_>, metric: &MetricSpec) -> Result<Proposal, Failure> {
    if let Some(source) = &metric.resource {
        let measured = Measured {
            resource: &source.name,
            container: None,
        };
        let failed = |message| {
            Failure::new(
                "FailedGetResourceMetric",
                &format!("{} resource metric value", source.name),
                message,
            )
        };
        return of_resource(scaled, measured, &source.target)
            .await
            .map_err(failed);
    }
    if let Some(source) = &metric.container_resource {
        let measured = Measured {
            resource: &source.name,
            container: Some(&source.container),
        };
        let failed = |message| {
            Failure::new(
                "FailedGetContainerResourceMetric",
                &format!("{} container metric value", source.name),
                message,
            )
        };
        return of_resource(scaled, measured, &source.target)
            .await
            .map_err(failed);
    }
    if let Some(source) = &metric.pods {
        return of_pods(scaled, source)
            .await
            .map_err(|why| Failure::new("FailedGetPodsMetric", "pods metric value", why));
    }
    if let Some(source) = &metric.object {
        return of_object(scaled, source)
            .await
            .map_err(|why| Failure::new("FailedGetObjectMetric", "object metric value", why));
    }
    if let Some(source) = &metric.external {
        let what = format!("{} external metric value", source.metric.name);
        return external(scaled, source)
            .await
            .map_err(|why| Failure::new("FailedGetExternalMetric", &what, why));
    }
    let message = format!("unknown metric source type {:?}", metric.type_);
    Err(Failure {
        reason: "InvalidMetricSourceType",
        in_sum: message.clone(),
        message,
    })
}

async fn of_resource(
    scaled: &Scaled<'_>,
    measured: Measured<'_>,
    target: &MetricTarget,
) -> Result<Proposal, String> {
    let name = measured.resource;
    let value = milli(target.average_value.as_ref());
    let (kind, shown) = match value {
        Some(_) => ("usage", format!("{name} resource")),
        None => (
            "utilization",
            format!("{name} resource utilization (percentage of request)"),
        ),
    };
    let count = async {
        let samples = usage::read(scaled.client, scaled.namespace, scaled.selector, measured).await;
        let samples = samples
            .map_err(|error| format!("unable to get metrics for resource {name}: {error}"))?;
        let aim = match (value, target.average_utilization) {
            (Some(value), _) => Aim::Average(value),
            (None, Some(percent)) => Aim::Utilization {
                percent,
                requests: usage::requests(scaled.pods, measured)?,
            },
            (None, None) => {
                return Err("invalid resource metric source: neither an average utilization target nor an average \
                            value (usage) target was set"
                    .to_owned());
            }
        };
        let is_cpu = name == "cpu";
        count::replicas(
            scaled.replicas,
            scaled.pods,
            &samples,
            &aim,
            is_cpu,
            scaled.timeout,
            scaled.now,
        )
    };
    let count = count
        .await
        .map_err(|error| format!("failed to get {name} {kind}: {error}"))?;
    Ok(Proposal {
        replicas: count.replicas,
        name: shown,
        status: status::metric(measured, &count),
    })
}

async fn of_pods(scaled: &Scaled<'_>, source: &PodsMetricSource) -> Result<Proposal, String> {
    let name = &source.metric.name;
    let samples = scaled
        .metric(&source.metric)
        .of_pods(scaled.selector, scaled.now)
        .await;
    let samples = samples.map_err(|why| format!("unable to get metric {name}: {why}"))?;
    let aim = Aim::Average(
        milli(source.target.average_value.as_ref()).ok_or("no average value target was set")?,
    );
    let count = count::replicas(
        scaled.replicas,
        scaled.pods,
        &samples,
        &aim,
        false,
        scaled.timeout,
        scaled.now,
    )?;
    let current = MetricValueStatus {
        average_value: Some(quantity(count.average)),
        ..Default::default()
    };
    let pods = Some(PodsMetricStatus {
        metric: source.metric.clone(),
        current,
    });
    let status = MetricStatus {
        type_: "Pods".to_owned(),
        pods,
        ..Default::default()
    };
    Ok(Proposal {
        replicas: count.replicas,
        name: format!("pods metric {name}"),
        status,
    })
}

async fn of_object(scaled: &Scaled<'_>, source: &ObjectMetricSource) -> Result<Proposal, String> {
    let (name, about) = (&source.metric.name, &source.described_object);
    let total = scaled.metric(&source.metric).of_object(about).await;
    let total = total.map_err(|why| {
        format!(
            "unable to get metric {name}: {} on {} {}/{why}",
            about.kind, scaled.namespace, about.name
        )
    })?;
    let (replicas, current) = scaled.by_total(total, &source.target)?;
    let object = Some(ObjectMetricStatus {
        metric: source.metric.clone(),
        described_object: about.clone(),
        current,
    });
    let status = MetricStatus {
        type_: "Object".to_owned(),
        object,
        ..Default::default()
    };
    Ok(Proposal {
        replicas,
        name: format!("{} metric {name}", about.kind),
        status,
    })
}

async fn external(scaled: &Scaled<'_>, source: &ExternalMetricSource) -> Result<Proposal, String> {
    let (name, metric) = (&source.metric.name, scaled.metric(&source.metric));
    let selector = if source.metric.selector.is_some() {
        metric.selector()?
    } else {
        "nil".to_owned()
    };
    let total = metric.external().await;
    let total = total.map_err(|why| {
        format!(
            "unable to get external metric {}/{name}/{selector}: {why}",
            scaled.namespace
        )
    })?;
    let (replicas, current) = scaled.by_total(total, &source.target)?;
    let external = Some(ExternalMetricStatus {
        metric: source.metric.clone(),
        current,
    });
    let status = MetricStatus {
        type_: "External".to_owned(),
        external,
        ..Default::default()
    };
    Ok(Proposal {
        replicas,
        name: format!("external metric {name}({selector})"),
        status,
    })
}

impl Scaled<'_> {
    fn metric<'a>(&'a self, identifier: &'a MetricIdentifier) -> Metric<'a> {
        Metric {
            client: self.client,
            namespace: self.namespace,
            identifier,
        }
    }

    /// What one value for all pods asks for, and how the status shows it.
    fn by_total(
        &self,
        total: i64,
        target: &MetricTarget,
    ) -> Result<(i32, MetricValueStatus), String> {
        let tolerance = self.timeout.tolerance;
        if let Some(each) = milli(target.average_value.as_ref())
            .filter(|_| target.type_ != "Value" || target.value.is_none())
        {
            let average = (total as f64 / f64::from(self.present.max(1))).ceil() as i64;
            let current = MetricValueStatus {
                average_value: Some(quantity(average)),
                ..Default::default()
            };
            return Ok((
                count::sharing(self.present, total as f64 / each as f64, tolerance),
                current,
            ));
        }
        let value = milli(target.value.as_ref())
            .ok_or("neither a value target nor an average value target was set")?;
        let replicas = count::in_proportion(
            self.replicas,
            self.pods,
            total as f64 / value as f64,
            tolerance,
        )?;
        Ok((
            replicas,
            MetricValueStatus {
                value: Some(quantity(total)),
                ..Default::default()
            },
        ))
    }
}

fn milli(value: Option<&WireQuantity>) -> Option<i64> {
    value?
        .0
        .parse::<Quantity>()
        .ok()
        .map(|value| value.milli_value())
}

fn quantity(milli: i64) -> WireQuantity {
    WireQuantity(Quantity::millis(milli).to_string())
}
