//! The order of API versions.

use std::cmp::{Ordering, Reverse};

/// Preferred versions first: `v2`, `v1`, `v1beta2`, `v1beta1`, `v1alpha1`, and what else is called
/// a version by its name.
pub fn by_preference(left: &str, right: &str) -> Ordering {
    rank(left).cmp(&rank(right))
}

type Rank<'v> = (bool, Reverse<(u8, u64, u64)>, &'v str);

fn rank(version: &str) -> Rank<'_> {
    match stages(version) {
        Some(stages) => (false, Reverse(stages), ""),
        None => (true, Reverse((0, 0, 0)), version),
    }
}

/// Maturity, the number of the version, and that of its alpha or beta.
fn stages(version: &str) -> Option<(u8, u64, u64)> {
    let rest = version.strip_prefix('v')?;
    for (stage, maturity) in [("alpha", 0), ("beta", 1)] {
        if let Some((major, minor)) = rest.split_once(stage) {
            return Some((maturity, number(major)?, number(minor)?));
        }
    }
    Some((2, number(rest)?, 0))
}

fn number(digits: &str) -> Option<u64> {
    digits
        .bytes()
        .all(|digit| digit.is_ascii_digit())
        .then(|| digits.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mature_and_new_versions_come_first() {
        let order = [
            "v11",
            "v2",
            "v1",
            "v11beta2",
            "v10beta3",
            "v3beta1",
            "v12alpha1",
            "v11alpha2",
            "foo1",
            "foo10",
            "v",
        ];
        let mut shuffled = order;
        shuffled.reverse();
        shuffled.sort_by(|left, right| by_preference(left, right));
        assert_eq!(shuffled, order);
    }
}
