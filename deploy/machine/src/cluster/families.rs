//! Lists with one address or range of each IP family, as flags and `cluster.json` write them: `A`
//! or `A,B`.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use keelson_formats::family::Family;

pub trait OfFamily: Copy {
    fn family(self) -> Family;
}

impl OfFamily for Family {
    fn family(self) -> Family {
        self
    }
}

impl OfFamily for IpAddr {
    fn family(self) -> Family {
        Family::of(self)
    }
}

impl OfFamily for IpNet {
    fn family(self) -> Family {
        self.addr().family()
    }
}

/// The two are never of the same family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PerFamily<T> {
    pub first: T,
    pub second: Option<T>,
}

impl<T: OfFamily> PerFamily<T> {
    pub const fn one(first: T) -> Self {
        Self {
            first,
            second: None,
        }
    }

    pub fn parse(text: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Self, String> {
        match text
            .split(',')
            .map(|item| parse(item.trim()))
            .collect::<Result<Vec<T>, _>>()?[..]
        {
            [first] => Ok(Self::one(first)),
            [first, second] if first.family() != second.family() => Ok(Self {
                first,
                second: Some(second),
            }),
            _ => Err("expected at most one of IPv4 and one of IPv6".to_owned()),
        }
    }

    pub fn iter(self) -> impl Iterator<Item = T> {
        [self.first].into_iter().chain(self.second)
    }

    pub fn of(self, family: Family) -> Option<T> {
        self.iter().find(|item| item.family() == family)
    }

    pub fn map<U>(self, convert: impl Fn(T) -> U) -> PerFamily<U> {
        PerFamily {
            first: convert(self.first),
            second: self.second.map(convert),
        }
    }

    pub fn families(self) -> PerFamily<Family> {
        self.map(T::family)
    }
}

impl<T: fmt::Display> fmt::Display for PerFamily<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.first)?;
        self.second
            .iter()
            .try_for_each(|second| write!(formatter, ",{second}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_one_item_of_each_family_at_most() {
        let parse = |text| {
            PerFamily::parse(text, |item| {
                item.parse::<IpAddr>().map_err(|error| error.to_string())
            })
        };
        assert_eq!(
            parse("2001:DB8::1, 192.0.2.1")
                .map(|list| list.to_string())
                .as_deref(),
            Ok("2001:db8::1,192.0.2.1")
        );
        for text in ["", "192.0.2.1,", "192.0.2.1,192.0.2.2", "::1,192.0.2.1,::2"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
