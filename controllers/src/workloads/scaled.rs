//! Limits that are counts or percentages.

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// The limit for `total` things, a part of one counting as one.
pub fn up(limit: &IntOrString, total: usize) -> usize {
    resolve(limit, total, |hundredths| hundredths.div_ceil(100))
}

/// The limit for `total` things, a part of one counting as none.
pub fn down(limit: &IntOrString, total: usize) -> usize {
    resolve(limit, total, |hundredths| hundredths / 100)
}

/// What cannot be read as either counts as zero; validation keeps it out.
fn resolve(limit: &IntOrString, total: usize, round: fn(usize) -> usize) -> usize {
    match limit {
        IntOrString::Int(count) => usize::try_from(*count).unwrap_or(0),
        IntOrString::String(text) => {
            let percent = text
                .strip_suffix('%')
                .and_then(|digits| digits.parse::<usize>().ok())
                .unwrap_or(0);
            round(percent.saturating_mul(total))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_rounded() {
        // limit, total -> up, down
        let cases = [
            ("25%", 10, 3, 2),
            ("25%", 8, 2, 2),
            ("0%", 8, 0, 0),
            ("150%", 2, 3, 3),
            ("many", 8, 0, 0),
        ];
        for (text, total, expected_up, expected_down) in cases {
            let limit = IntOrString::String(text.to_owned());
            assert_eq!(
                (up(&limit, total), down(&limit, total)),
                (expected_up, expected_down),
                "{text} of {total}"
            );
        }
        assert_eq!(
            (up(&IntOrString::Int(7), 2), down(&IntOrString::Int(-1), 2)),
            (7, 0)
        );
    }
}
