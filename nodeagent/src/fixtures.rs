//! Times for tests.

use jiff::Timestamp;

pub fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).expect("a time within range")
}
