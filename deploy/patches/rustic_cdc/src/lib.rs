//! The Rabin fingerprint by which backups cut files into chunks. It has only what rustic_core
//! calls.
//!
//! rustic_core makes a new fingerprint for each file. The crate `rustic_cdc` then computes its
//! tables by 16,000 divisions, which is most of what a small file costs. The tables are linear in
//! their index, so this crate computes eight entries of each, and adds those up.
//!
//! The values must stay those of `rustic_cdc`, or the next backup of a large file would share no
//! chunk with the last.

#![forbid(unsafe_code)]

/// A polynomial over GF(2), whose bit `n` is the coefficient of x^n.
pub type Polynom64 = u64;

pub trait Polynom {
    /// The degree of zero is -1.
    fn degree(&self) -> i32;
    fn modulo(&self, divisor: &Self) -> Self;
}

impl Polynom for Polynom64 {
    fn degree(&self) -> i32 {
        self.checked_ilog2().map_or(-1, u32::cast_signed)
    }

    fn modulo(&self, divisor: &Self) -> Self {
        let mut rest = *self;
        while let excess @ 0.. = rest.degree() - divisor.degree() {
            rest ^= divisor << excess;
        }
        rest
    }
}

const WINDOW_BYTES: usize = 64;

/// The remainder of the last bytes, which are read as a polynomial.
pub struct Rabin64 {
    pub hash: Polynom64,
    /// The byte at `next` is the oldest.
    window: [u8; WINDOW_BYTES],
    next: usize,
    /// The position of the hash's highest byte.
    top: i32,
    /// What each byte adds to the hash when it is the oldest.
    leaving: [Polynom64; 256],
    /// What replaces each byte that is shifted out of the hash by its remainder.
    overflow: [Polynom64; 256],
}

/// Returns the values of a linear function for all bytes, from those for the bytes with one bit.
fn table(of_bit: impl Fn(u32) -> Polynom64) -> [Polynom64; 256] {
    let mut table = [0; 256];
    for bit in 0..u8::BITS {
        let value = of_bit(bit);
        for lower in 0..1 << bit {
            table[1 << bit | lower] = table[lower] ^ value;
        }
    }
    table
}

impl Rabin64 {
    /// The polynomials of restic's repositories have the degree 53.
    pub fn new_with_polynom(window_bits: u32, divisor: &Polynom64) -> Rabin64 {
        assert_eq!(
            1 << window_bits,
            WINDOW_BYTES,
            "rustic_core uses one size of window"
        );
        let (degree, oldest) = (
            divisor.degree(),
            (1..WINDOW_BYTES).fold(1_u64, |power, _| (power << 8).modulo(divisor)),
        );
        Rabin64 {
            hash: 0,
            window: [0; WINDOW_BYTES],
            next: 0,
            top: degree - 8,
            leaving: table(|bit| (oldest << bit).modulo(divisor)),
            overflow: table(|bit| {
                let excess: Polynom64 = 1 << degree << bit;
                excess ^ excess.modulo(divisor)
            }),
        }
    }
}

pub trait RollingHash64 {
    /// Begins anew, with one byte less than the window holds.
    fn reset_and_prefill_window(&mut self, bytes: &mut impl Iterator<Item = u8>);
    /// Adds a byte, and drops the oldest.
    fn slide(&mut self, byte: u8);
}

impl RollingHash64 for Rabin64 {
    fn reset_and_prefill_window(&mut self, bytes: &mut impl Iterator<Item = u8>) {
        (self.hash, self.window) = (0, [0; WINDOW_BYTES]);
        bytes
            .take(WINDOW_BYTES - 1)
            .for_each(|byte| self.slide(byte));
    }

    #[inline]
    fn slide(&mut self, byte: u8) {
        let oldest = std::mem::replace(&mut self.window[self.next % WINDOW_BYTES], byte);
        self.next = self.next.wrapping_add(1);
        let rest = self.hash ^ self.leaving[usize::from(oldest)];
        self.hash = (rest << 8 | Polynom64::from(byte))
            ^ self.overflow[usize::from((rest >> self.top) as u8)];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a sum of all hashes that three chunks of pseudo-random bytes pass through.
    fn sum_of_hashes(divisor: Polynom64) -> u64 {
        let states = std::iter::successors(Some(1_u64), |state| {
            Some(state.wrapping_mul(6_364_136_223_846_793_005) ^ 1)
        });
        let mut bytes = states.map(|state| (state >> 56) as u8);
        let (mut rabin, mut sum) = (Rabin64::new_with_polynom(6, &divisor), 0_u64);
        for length in [10_000, 7, 20_001] {
            rabin.reset_and_prefill_window(&mut bytes);
            for byte in bytes.by_ref().take(length) {
                rabin.slide(byte);
                sum = sum.rotate_left(1).wrapping_add(rabin.hash);
            }
        }
        sum
    }

    #[test]
    fn the_hashes_are_those_of_rustic_cdc_0_3_1() {
        let sums = [0x003d_a335_8b4d_c173, 0x0025_b468_838d_cb75].map(sum_of_hashes);
        assert_eq!(sums, [10640520702606318211, 11266931064953452453]);
    }
}
