//! The chains that exist as long as somebody needs them. A chain's name says all about it.

use std::fmt;
use std::str::FromStr;

use crate::services::frontend::Seconds;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Choice {
    Refuse,
    /// One of `count` endpoints.
    Pick {
        outside: bool,
        sticky: bool,
        count: u32,
    },
    Remember(Seconds),
}

/// The names without their numbers; `outside`, `sticky`.
const PICKS: [(&str, bool, bool); 4] = [
    ("pick", false, false),
    ("stay-or-pick", false, true),
    ("outside-pick", true, false),
    ("outside-stay-or-pick", true, true),
];

impl fmt::Display for Choice {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Choice::Refuse => formatter.write_str("refuse"),
            Choice::Pick {
                outside,
                sticky,
                count,
            } => {
                let index = usize::from(outside) * 2 + usize::from(sticky);
                write!(formatter, "{}-{count}", PICKS[index].0)
            }
            Choice::Remember(seconds) => write!(formatter, "remember-{seconds}"),
        }
    }
}

impl FromStr for Choice {
    type Err = ();

    fn from_str(name: &str) -> Result<Choice, ()> {
        if name == "refuse" {
            return Ok(Choice::Refuse);
        }
        let (name, number) = name.rsplit_once('-').ok_or(())?;
        let number = number.parse().map_err(|_| ())?;
        if name == "remember" {
            return Ok(Choice::Remember(number));
        }
        let (_, outside, sticky) = PICKS
            .into_iter()
            .find(|(known, ..)| *known == name)
            .ok_or(())?;
        Ok(Choice::Pick {
            outside,
            sticky,
            count: number,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_say_all() {
        let pick = |outside, sticky| Choice::Pick {
            outside,
            sticky,
            count: 3,
        };
        let table = [
            (Choice::Refuse, "refuse"),
            (pick(false, false), "pick-3"),
            (pick(false, true), "stay-or-pick-3"),
            (pick(true, false), "outside-pick-3"),
            (pick(true, true), "outside-stay-or-pick-3"),
            (Choice::Remember(10800), "remember-10800"),
        ];
        for (choice, name) in table {
            assert_eq!(choice.to_string(), name);
            assert_eq!(name.parse(), Ok(choice));
        }
        for other in [
            "services",
            "pick-",
            "pick-x",
            "remember",
            "prerouting",
            "pick-3-4",
        ] {
            assert_eq!(other.parse::<Choice>(), Err(()), "{other}");
        }
    }
}
