//! Evictions against copies of the PodDisruptionBudgets, by the rules of the eviction subresource.

use std::collections::HashMap;

use apiserver_handlers::subresources::eviction::budget;
use apiserver_validation::fields::{Fields, FieldsMut};
use keelson_objects::{meta, time};
use serde_json::Value;

use super::objects::{BUDGETS, Ref, has_ended, is_leaving, is_ready, listed, phase};
use super::view::Visible;

/// The PodDisruptionBudgets, keyed by namespace, and read when they are first needed.
#[derive(Default)]
pub struct Budgets(HashMap<String, Vec<Value>>);

pub struct Blocked {
    /// None if the caller may not see it.
    pub budget: Option<Value>,
    pub message: String,
}

impl Budgets {
    fn covering(&mut self, view: &Visible, pod: &Value) -> Vec<&mut Value> {
        let namespace = meta::namespace(pod);
        let read = || view.memory.keep(view.outlines(BUDGETS, namespace));
        let budgets = self.0.entry(namespace.to_owned()).or_insert_with(read);
        budgets
            .iter_mut()
            .filter(|it| budget::covers(it, pod))
            .collect()
    }

    /// Takes the pod off its budget, or says why it has to stay.
    pub fn evict(&mut self, view: &Visible, pod: &Value) -> Result<(), Blocked> {
        if has_ended(pod) || is_leaving(pod) || phase(pod) == "Pending" {
            return Ok(());
        }
        let mut covering = self.covering(view, pod);
        let message = match covering.as_mut_slice() {
            [] => return Ok(()),
            [budget] if !is_ready(pod) && budget::gives_up_unready(budget) => return Ok(()),
            [budget] => {
                if budget::spend(budget, meta::name(pod), &time::now_seconds()).is_ok() {
                    shift(budget, -i64::from(is_ready(pod)));
                    return Ok(());
                }
                let [desired, healthy] =
                    ["desiredHealthy", "currentHealthy"].map(|field| count(budget, field));
                format!(
                    "{} allows no eviction: it needs {desired} healthy pods and has {healthy}",
                    Ref::of(budget)
                )
            }
            several => {
                let names = listed(several.iter().map(|budget| Ref::of(budget)));
                format!("a pod with several budgets cannot be evicted, and {names} select the same")
            }
        };
        Err(match view.may_list(BUDGETS, meta::namespace(pod)) {
            true => Blocked {
                budget: Some(covering[0].clone()),
                message,
            },
            false => Blocked {
                budget: None,
                message: "a PodDisruptionBudget allows no eviction".to_owned(),
            },
        })
    }

    /// A pod has become ready, or with -1 has gone otherwise than by an eviction.
    pub fn shift(&mut self, view: &Visible, pod: &Value, by: i64) {
        self.covering(view, pod)
            .into_iter()
            .for_each(|budget| shift(budget, by));
    }
}

fn shift(budget: &mut Value, by: i64) {
    let (healthy, desired) = (
        count(budget, "currentHealthy") + by,
        count(budget, "desiredHealthy"),
    );
    // The controller allows nothing while it cannot tell how many pods there should be.
    let allowed = if count(budget, "expectedPods") > 0 {
        (healthy - desired).max(0)
    } else {
        0
    };
    budget.object("status").put("currentHealthy", healthy);
    budget.object("status").put("disruptionsAllowed", allowed);
}

/// Zero where the status leaves it out.
fn count(budget: &Value, field: &str) -> i64 {
    budget.sub("status").int(field).unwrap_or(0)
}
