//! Bounds of a cost or a size, with sums and products that stop at the largest number.

/// From the least to the most that something can be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    pub min: u64,
    pub max: u64,
}

impl Range {
    pub const UNKNOWN: Self = Self {
        min: 0,
        max: u64::MAX,
    };

    pub const fn exactly(value: u64) -> Self {
        Self {
            min: value,
            max: value,
        }
    }

    pub fn plus(self, other: Self) -> Self {
        Self {
            min: self.min.saturating_add(other.min),
            max: self.max.saturating_add(other.max),
        }
    }

    pub fn multiply(self, other: Self) -> Self {
        Self {
            min: self.min.saturating_mul(other.min),
            max: self.max.saturating_mul(other.max),
        }
    }

    /// Times a factor, rounded up.
    pub fn scale(self, factor: f64) -> Self {
        // A cast of a number that is too large gives the largest.
        let scaled = |value: u64| (value as f64 * factor).ceil() as u64;
        Self {
            min: scaled(self.min),
            max: scaled(self.max),
        }
    }

    pub fn union(self, other: Self) -> Self {
        Self {
            min: self.min.min(other.min),
            max: self.max.max(other.max),
        }
    }
}
