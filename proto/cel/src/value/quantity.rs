//! Quantities, as exact amounts.

use std::fmt;

use keelson_formats::quantity;

use crate::error::Error;

pub(crate) const UNIT: i128 = 1_000_000_000;

const SHAPE: Error = Error::text(
    "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'",
);

const SUFFIX: Error = Error::text("unable to parse quantity's suffix");

/// Billionths.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Quantity(pub(crate) i128);

impl Quantity {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        match text.parse::<quantity::Quantity>() {
            Ok(amount) => Ok(Self(amount.nano_value())),
            Err(quantity::Error::Format) => Err(SHAPE),
            Err(quantity::Error::Suffix) => Err(SUFFIX),
        }
    }

    pub(crate) fn whole(self) -> Option<i64> {
        i64::try_from(self.0 / UNIT)
            .ok()
            .filter(|_| self.0 % UNIT == 0)
    }
}

impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (suffix, unit) in [("", UNIT), ("m", 1_000_000), ("u", 1_000)] {
            if self.0 % unit == 0 {
                return write!(f, "{}{suffix}", self.0 / unit);
            }
        }
        write!(f, "{}n", self.0)
    }
}
