//! Lists of indexes as a Job has them: `0,2-4`.

/// How many indexes the list has; or what is wrong with it, in upstream's words.
pub fn count(list: &str, completions: i64) -> Result<i64, String> {
    let mut last: Option<i64> = None;
    let mut total = 0;
    for interval in intervals(list, completions) {
        let (from, to) = interval?;
        if let Some(last) = last.filter(|last| *last >= from) {
            return Err(format!(
                "non-increasing order, previous: {last}, current: {from}"
            ));
        }
        total += to - from + 1;
        last = Some(to);
    }
    Ok(total)
}

/// The first index that both lists have. What cannot be read is passed over.
pub fn overlap(left: &str, right: &str, completions: i64) -> Option<i64> {
    let mut left = intervals(left, completions).flatten().peekable();
    let mut right = intervals(right, completions).flatten().peekable();
    while let (Some((left_from, left_to)), Some((right_from, right_to))) =
        (left.peek(), right.peek())
    {
        if left_from <= right_to && right_from <= left_to {
            return Some(*left_from.max(right_from));
        }
        if left_from <= right_from {
            left.next()
        } else {
            right.next()
        };
    }
    None
}

fn intervals(list: &str, completions: i64) -> impl Iterator<Item = Result<(i64, i64), String>> {
    list.split(',')
        .filter(move |_| !list.is_empty())
        .map(move |text| interval(text, completions))
}

fn interval(text: &str, completions: i64) -> Result<(i64, i64), String> {
    let number = |text: &str| {
        let number = text
            .parse::<i64>()
            .map_err(|_| format!("cannot convert string to integer for index: {text:?}"))?;
        if number >= completions {
            Err(format!("too large index: {text:?}"))
        } else {
            Ok(number)
        }
    };
    let mut parts = text.split('-');
    let (from, to) = (parts.next().unwrap_or_default(), parts.next());
    if parts.next().is_some() {
        return Err(format!(
            "the fragment {text:?} violates the requirement that an index interval can have at most two parts separated by '-'"
        ));
    }
    let from = number(from)?;
    let Some(to) = to else {
        return Ok((from, from));
    };
    let to = number(to)?;
    if from >= to {
        return Err(format!(
            "non-increasing order, previous: {from}, current: {to}"
        ));
    }
    Ok((from, to))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_are_counted_in_order() {
        let table = [
            ("", Ok(0)),
            ("0,2-4", Ok(4)),
            ("0,0", Err("non-increasing order, previous: 0, current: 0")),
            ("3-1", Err("non-increasing order, previous: 3, current: 1")),
            ("10", Err("too large index: \"10\"")),
            (
                "a",
                Err("cannot convert string to integer for index: \"a\""),
            ),
            ("1-2-3", Err("the fragment \"1-2-3\" violates")),
            (
                "1,",
                Err("cannot convert string to integer for index: \"\""),
            ),
        ];
        for (list, expected) in table {
            match (count(list, 10), expected) {
                (Ok(count), Ok(expected)) => assert_eq!(count, expected, "{list}"),
                (Err(problem), Err(expected)) => {
                    assert!(problem.starts_with(expected), "{list}: {problem}")
                }
                (found, _) => panic!("{list}: {found:?}"),
            }
        }
    }

    #[test]
    fn common_indexes_are_found() {
        assert_eq!(overlap("0,4-6", "1-3,6-7", 10), Some(6));
        assert_eq!(overlap("0,4-5", "1-3,6-7", 10), None);
        assert_eq!(overlap("x,3", "3", 10), Some(3));
        assert_eq!(overlap("", "0", 10), None);
    }
}
