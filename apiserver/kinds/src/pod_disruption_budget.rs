//! PodDisruptionBudget (policy/v1): how many pods of an application have to stay when some are
//! evicted.

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path, percent, selectors};
use keelson_objects::field::FieldError;
use serde_json::{Value, json};

const COUNTS: &[&str] = &[
    "disruptionsAllowed",
    "currentHealthy",
    "desiredHealthy",
    "expectedPods",
];

pub fn kind() -> Kind {
    let column =
        |name, description, read| Column::new(name, "string", description, Cell::Read(read));
    Kind::new(
        "policy",
        "v1",
        "PodDisruptionBudget",
        "poddisruptionbudgets",
    )
    .short_names(&["pdb"])
    .with_generation()
    .columns(vec![
        cells::name_column(),
        column(
            "Min Available",
            "The minimum number of pods that must be available.",
            |budget, _| amount(budget.at(&["spec", "minAvailable"])).into(),
        ),
        column(
            "Max Unavailable",
            "The maximum number of pods that may be unavailable.",
            |budget, _| amount(budget.at(&["spec", "maxUnavailable"])).into(),
        ),
        Column::new(
            "Allowed Disruptions",
            "integer",
            "Calculated number of pods that may be disrupted at this time.",
            Cell::Read(|budget, _| cells::count(budget, &["status", "disruptionsAllowed"])),
        ),
        cells::age_column(),
    ])
    .subresource(Subresource::status())
    .strategy(BudgetStrategy)
}

fn amount(amount: &Value) -> String {
    match amount {
        Value::Null => "N/A".to_owned(),
        Value::String(text) => text.clone(),
        number => number.to_string(),
    }
}

struct BudgetStrategy;

impl Strategy for BudgetStrategy {
    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn prepare_for_create(&self, _context: &Context<'_>, budget: &mut Value) {
        budget.put(
            "status",
            json!({ "disruptionsAllowed": 0, "currentHealthy": 0, "desiredHealthy": 0, "expectedPods": 0 }),
        );
    }

    fn validate(&self, _context: &Context<'_>, budget: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let (spec, path) = (budget.sub("spec"), Path::root("spec"));
        if spec.present("minAvailable") && spec.present("maxUnavailable") {
            errors.invalid(
                &path,
                spec.clone(),
                "minAvailable and maxUnavailable cannot be both set",
            );
        }
        for field in ["minAvailable", "maxUnavailable"]
            .into_iter()
            .filter(|field| spec.present(field))
        {
            percent::int_or_percent(spec.sub(field), &path.child(field), &mut errors);
            percent::at_most_all(spec.sub(field), &path.child(field), &mut errors);
        }
        selectors::validate(spec.sub("selector"), &path.child("selector"), &mut errors);
        const POLICIES: &[&str] = &["AlwaysAllow", "IfHealthyBudget"];
        let policy = spec.text("unhealthyPodEvictionPolicy");
        if spec.present("unhealthyPodEvictionPolicy") && !POLICIES.contains(&policy) {
            errors.not_supported(&path.child("unhealthyPodEvictionPolicy"), policy, POLICIES);
        }
        errors.into_vec()
    }

    /// Upstream has no rule of its own for these names.
    fn validate_name(&self, name: &str, _prefix: bool) -> Vec<String> {
        apiserver_validation::names::path_segment(name)
    }

    fn validate_status_update(
        &self,
        _context: &Context<'_>,
        budget: &Value,
        _old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let path = Path::root("status");
        for field in COUNTS {
            errors.non_negative(&path.child(field), budget.sub("status").int(field));
        }
        errors.into_vec()
    }
}
