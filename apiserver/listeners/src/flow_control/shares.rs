//! How the server's seats are divided among the priority levels, and how levels borrow those that
//! others leave idle.

use apiserver_validation::fields::Fields;
use serde_json::Value;

use super::queues::{Queuing, Shape};

/// What a PriorityLevelConfiguration comes to beside the others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Share {
    pub shape: Shape,
    pub is_exempt: bool,
    lendable: u32,
    /// None: no limit.
    borrowable: Option<u32>,
}

/// The share of each of the specs, by the formulas of the API reference.
pub(super) fn divide(seats: u32, specs: &[&Value]) -> Vec<Share> {
    let number = |limits: &Value, field: &str| {
        limits
            .int(field)
            .and_then(|number| u64::try_from(number).ok())
    };
    let limits_of =
        |spec| -> &Value { Value::sub(spec, if is_exempt(spec) { "exempt" } else { "limited" }) };
    let shares_of = |spec| number(limits_of(spec), "nominalConcurrencyShares").unwrap_or(0);
    let all_shares = specs.iter().map(|spec| shares_of(spec)).sum::<u64>().max(1);
    let share = |spec| {
        let (limits, nominal) = (
            limits_of(spec),
            (u64::from(seats) * shares_of(spec)).div_ceil(all_shares),
        );
        let percent =
            |field| number(limits, field).map(|percent| narrow((nominal * percent + 50) / 100));
        let queuing = limits.sub("limitResponse").get("queuing").map(|queuing| {
            let count = |field| number(queuing, field).unwrap_or(0).max(1) as usize;
            Queuing {
                queues: count("queues"),
                hand_size: count("handSize"),
                length_limit: count("queueLengthLimit"),
            }
        });
        Share {
            shape: Shape {
                nominal: narrow(nominal),
                queuing,
            },
            is_exempt: is_exempt(spec),
            lendable: percent("lendablePercent").unwrap_or(0),
            borrowable: percent("borrowingLimitPercent"),
        }
    };
    specs.iter().copied().map(share).collect()
}

fn is_exempt(spec: &Value) -> bool {
    spec.text("type") == "Exempt"
}

fn narrow(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// The seats that each level borrows for the next period, from the most that each wanted at once in
/// the last.
///
/// A lender keeps its nominal seats, so that it need not wait for the next period when its own
/// requests come back.
pub(super) fn borrow(levels: &[(Share, u32)]) -> Vec<u32> {
    let idle = |(share, peak): &(Share, u32)| {
        u64::from(
            share
                .shape
                .nominal
                .saturating_sub(*peak)
                .min(share.lendable),
        )
    };
    let wanted = |(share, peak): &(Share, u32)| {
        u64::from(
            peak.saturating_sub(share.shape.nominal)
                .min(share.borrowable.unwrap_or(u32::MAX)),
        )
    };
    let (all_idle, all_wanted) = (
        levels.iter().map(idle).sum::<u64>(),
        levels.iter().map(wanted).sum::<u64>(),
    );
    levels
        .iter()
        .map(|level| narrow(wanted(level) * all_idle.min(all_wanted) / all_wanted.max(1)))
        .collect()
}

#[cfg(test)]
mod tests {
    use apiserver_registry::defaults::flow_control::LEVELS;

    use super::*;

    #[test]
    fn the_default_levels_have_upstreams_seats() {
        let specs: Vec<&Value> = LEVELS.iter().map(|level| &level["spec"]).collect();
        let nominal: Vec<u32> = divide(600, &specs)
            .iter()
            .map(|share| share.shape.nominal)
            .collect();
        assert_eq!(nominal, [0, 13, 74, 98, 25, 98, 245, 49]);
    }

    #[test]
    fn idle_seats_are_lent_within_both_limits() {
        let level = |lendable, borrowable| Share {
            shape: Shape {
                nominal: 100,
                queuing: None,
            },
            lendable,
            borrowable,
            ..Share::default()
        };
        assert_eq!(
            borrow(&[(level(50, None), 0), (level(0, None), 400)]),
            [0, 50]
        );
        assert_eq!(
            borrow(&[(level(50, None), 80), (level(0, None), 400)]),
            [0, 20]
        );
        assert_eq!(
            borrow(&[(level(50, None), 0), (level(0, Some(10)), 400)]),
            [0, 10]
        );
        assert_eq!(
            borrow(&[
                (level(60, None), 0),
                (level(0, None), 300),
                (level(0, None), 200)
            ]),
            [0, 40, 20]
        );
        assert_eq!(
            borrow(&[(level(50, None), 0), (level(0, None), 100)]),
            [0, 0]
        );
    }
}
