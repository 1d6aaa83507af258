//! Exact comparison and divisibility of JSON numbers.

use std::cmp::Ordering;
use std::fmt;

use serde_json::Number;

fn float(number: &Number) -> f64 {
    number.as_f64().unwrap_or_default()
}

pub(super) fn is_integer(number: &Number) -> bool {
    float(number).fract() == 0.0
}

/// Turns `1.0` into `1`, so that equal numbers have one representation.
pub(super) fn simplified(number: &Number) -> Number {
    let whole = (number.is_f64() && is_integer(number)).then(|| float(number) as i128);
    whole.and_then(Number::from_i128).unwrap_or_else(|| number.clone())
}

/// Also distinguishes 64-bit integers that round to the same double.
pub(super) fn compare(a: &Number, b: &Number) -> Ordering {
    let whole = |number: &Number| number.as_i128().unwrap_or_else(|| float(number) as i128);
    float(a).total_cmp(&float(b)).then_with(|| whole(a).cmp(&whole(b)))
}

/// Returns the digits and the power of ten of the magnitude.
fn decimal(number: &Number) -> (u128, i32) {
    if let Some(whole) = number.as_i128() {
        return (whole.unsigned_abs(), 0);
    }
    let text = format!("{:e}", float(number).abs());
    let (digits, exponent) = text.split_once('e').expect("scientific notation");
    let digits = digits.replace('.', "");
    let exponent = exponent.parse::<i32>().expect("an exponent") + 1 - digits.len() as i32;
    (digits.parse().expect("at most 17 digits"), exponent)
}

/// Divides in decimal, where 0.3 is a multiple of 0.1. The divisor must be positive.
pub(super) fn is_multiple(number: &Number, divisor: &Number) -> bool {
    let ((digits, exponent), (divisor, divisor_exponent)) = (decimal(number), decimal(divisor));
    let shift = exponent.abs_diff(divisor_exponent);
    if exponent >= divisor_exponent {
        // The divisor has fewer than 64 factors of two or five.
        return (0..shift.min(64)).fold(digits % divisor, |rest, _| rest * 10 % divisor) == 0;
    }
    let scaled = 10u128.checked_pow(shift).and_then(|scale| scale.checked_mul(divisor));
    scaled.map_or(digits == 0, |divisor| digits.is_multiple_of(divisor))
}

/// A minimum or a maximum.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Bound {
    pub(super) limit: Number,
    /// How the allowed numbers compare to the limit: `Greater` for a minimum.
    pub(super) side: Ordering,
    pub(super) exclusive: bool,
}

impl Bound {
    pub(super) fn allows(&self, number: &Number) -> bool {
        let order = compare(number, &self.limit);
        order == self.side || (order.is_eq() && !self.exclusive)
    }

    /// Whether `other` allows every number that this bound allows.
    pub(super) fn implies(&self, other: &Self) -> bool {
        self.side == other.side && (other.allows(&self.limit) || self == other)
    }

    /// Moves the bound to the first integer that it allows, if that fits in 64 bits.
    pub(super) fn for_integers(&self) -> Self {
        let near = self.limit.as_i128().unwrap_or_else(|| float(&self.limit) as i128);
        let candidates = [near, near.saturating_add(self.side as i128)];
        let first = candidates.into_iter().map_while(Number::from_i128).find(|n| self.allows(n));
        first
            .map_or_else(|| self.clone(), |limit| Self { limit, side: self.side, exclusive: false })
    }

    pub(super) fn keyword(&self) -> &'static str {
        match (self.side.is_gt(), self.exclusive) {
            (true, false) => "minimum",
            (true, true) => "exclusiveMinimum",
            (false, false) => "maximum",
            (false, true) => "exclusiveMaximum",
        }
    }
}

impl fmt::Display for Bound {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.keyword(), self.limit)
    }
}
