//! How often and when something was observed.

use keelson_wire::observation::Seen;

use crate::objects::duration;

/// `3 times, last 5 s ago`.
pub fn times(seen: Seen) -> String {
    let ago = duration(seen.seconds_ago.into());
    if seen.count == 1 { format!("once, {ago} ago") } else { format!("{} times, last {ago} ago", seen.count) }
}

/// Otherwise it may have been a person's try, or have passed. Only who asks about the object hears of it then.
pub fn is_ongoing(seen: Seen) -> bool {
    seen.count >= 3 && seen.seconds_ago <= 120
}

pub fn sum(all: impl IntoIterator<Item = Seen>) -> Seen {
    let add =
        |sum: Seen, it: Seen| Seen { count: sum.count + it.count, seconds_ago: sum.seconds_ago.min(it.seconds_ago) };
    all.into_iter().reduce(add).unwrap_or_default()
}

/// Whether something that is `age` seconds old came after the last time, or too shortly before it to have reached every node.
pub fn came_after(age: i64, seen: Seen) -> bool {
    const PROPAGATION: i64 = 3;
    age <= i64::from(seen.seconds_ago) + PROPAGATION
}
