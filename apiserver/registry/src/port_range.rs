//! `--service-node-port-range`: the ports that Services may have on the nodes.

use std::fmt;
use std::str::FromStr;

use rand::RngExt;

/// Upstream's default.
pub const FIRST: i64 = 30_000;
pub const LAST: i64 = 32_767;

/// With both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortRange {
    first: i64,
    last: i64,
}

impl Default for PortRange {
    fn default() -> Self {
        Self {
            first: FIRST,
            last: LAST,
        }
    }
}

impl PortRange {
    pub fn contains(self, port: i64) -> bool {
        (self.first..=self.last).contains(&port)
    }

    /// The lower part is for choosing by hand, and is drawn from last (KEP-3668).
    pub fn draw(self, random: &mut impl RngExt, is_taken: impl Fn(i64) -> bool) -> Option<i64> {
        let size = self.last - self.first + 1;
        let dynamic = self.first
            + if size <= 16 {
                0
            } else {
                (size / 32).clamp(16, 128)
            };
        [dynamic..self.last + 1, self.first..dynamic]
            .into_iter()
            .filter(|part| !part.is_empty())
            .find_map(|part| {
                let start = random.random_range(part.clone());
                (start..part.end)
                    .chain(part.start..start)
                    .find(|port| !is_taken(*port))
            })
    }
}

/// As upstream: `FIRST-LAST`, `FIRST+OFFSET` or one port.
impl FromStr for PortRange {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number = |text: &str| text.trim().parse::<u16>().ok().map(i64::from);
        let ends = match (text.split_once('-'), text.split_once('+')) {
            (Some((first, last)), _) => number(first).zip(number(last)),
            (_, Some((first, offset))) => number(first)
                .zip(number(offset))
                .map(|(first, more)| (first, first + more)),
            _ => number(text).map(|port| (port, port)),
        };
        match ends {
            Some((first @ 1.., last @ ..=65_535)) if first <= last => Ok(Self { first, last }),
            _ => Err("expected a range of ports from 1 to 65535, such as 30000-32767"),
        }
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{}", self.first, self.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_drawn_from_the_upper_part_first() {
        let port = PortRange::default()
            .draw(&mut rand::rng(), |_| false)
            .unwrap();
        assert!((FIRST + 86..=LAST).contains(&port));
        let port = PortRange::default()
            .draw(&mut rand::rng(), |port| port >= FIRST + 86)
            .unwrap();
        assert!((FIRST..FIRST + 86).contains(&port));
        assert_eq!(PortRange::default().draw(&mut rand::rng(), |_| true), None);
    }

    #[test]
    fn every_port_of_a_range_can_be_drawn_and_no_other() {
        for offset in 0..40 {
            let range: PortRange = format!("80+{offset}").parse().unwrap();
            for free in 79..122 {
                assert_eq!(
                    range.draw(&mut rand::rng(), |port| port != free),
                    range.contains(free).then_some(free)
                );
            }
        }
        for text in ["", "0-5", "9-8", "1-65536", "65535+1", "1-2-3", "a"] {
            assert!(text.parse::<PortRange>().is_err(), "{text}");
        }
    }
}
