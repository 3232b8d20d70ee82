//! Exact decimal sums for `INCRBYFLOAT`.
//!
//! Redis adds binary floats of 80 bits and prints 17 digits after the point. This module accepts the same texts and prints
//! the same format, but it adds decimal digits. So 0.1 + 0.2 is 0.3, and every machine gets the same result.

/// The digits after the point that a sum keeps.
const PLACES: usize = 17;

/// The longest text of a number that Redis reads.
const TEXT_BYTES_MAX: usize = 5 * 1_024 - 1;

/// The magnitudes above which Redis's floats are infinite, and below which they are zero: the first digits, and the power of
/// ten just above them.
const LARGEST: (&[u8], i64) = (b"118973149535723176505", 4_933);
const SMALLEST: (&[u8], i64) = (b"182259976594123730126", -4_950);

/// No number with a binary exponent beyond this is in that range.
const BINARY_EXPONENT_MAX: u64 = 17_000;

/// Why two texts have no sum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SumError {
    /// One of them is not a number, or is out of range.
    NotAFloat,
    /// One of them or the sum is infinite.
    NotFinite,
}

/// The sum of two numbers, rounded to 17 digits after the point.
pub(crate) fn sum(left: &[u8], right: &[u8]) -> Result<String, SumError> {
    let (Some(left), Some(right)) = (Decimal::parse(left)?, Decimal::parse(right)?) else {
        return Err(SumError::NotFinite);
    };
    let sum = left.plus(&right).rounded();
    if sum.compare(LARGEST).is_gt() { Err(SumError::NotFinite) } else { Ok(sum.text()) }
}

/// The most work that this operand adds to a sum, in nanoseconds. A short exponent can stand for thousands of digits.
pub(crate) fn work_ns(text: &[u8]) -> u64 {
    let text = if text.len() > TEXT_BYTES_MAX { &[] } else { text };
    let exponent = |marker| split_exponent(text, marker).map_or(0, |(_, it)| it.unsigned_abs());
    let binary = exponent(b'p').min(BINARY_EXPONENT_MAX);
    let is_hexadecimal = text.iter().take(3).any(|byte| byte.eq_ignore_ascii_case(&b'x'));
    let bits = if is_hexadecimal { binary + 4 * text.len() as u64 } else { 0 };
    10 * (text.len() as u64 + exponent(b'e').min(10_000)) + bits * bits / 20
}

/// The number `digits` × 10^`exponent`.
#[derive(Debug, Default)]
struct Decimal {
    negative: bool,
    /// The least significant digit comes first, and the last one is not 0. Zero has no digits.
    digits: Vec<u8>,
    exponent: i64,
}

impl Decimal {
    /// Reads what C's `strtold` reads, without spaces. Returns `None` for infinity.
    fn parse(text: &[u8]) -> Result<Option<Self>, SumError> {
        let (negative, rest) = split_sign(text);
        if rest.eq_ignore_ascii_case(b"inf") || rest.eq_ignore_ascii_case(b"infinity") {
            return Ok(None);
        }
        let number = match rest {
            _ if text.len() > TEXT_BYTES_MAX => None,
            [b'0', b'x' | b'X', rest @ ..] => Self::base_sixteen(rest),
            _ => Self::base_ten(rest),
        };
        match number.ok_or(SumError::NotAFloat)? {
            zero if zero.digits.is_empty() => Ok(Some(Self::default())),
            number if number.compare(LARGEST).is_gt() || number.compare(SMALLEST).is_lt() => {
                Err(SumError::NotAFloat)
            }
            number => Ok(Some(Self { negative, ..number })),
        }
    }

    fn base_ten(text: &[u8]) -> Option<Self> {
        let (mantissa, exponent) = split_exponent(text, b'e')?;
        let (mut digits, places) = digits_of(mantissa, 10)?;
        digits.reverse();
        Some(Self { negative: false, digits, exponent: exponent - places }.trimmed())
    }

    fn base_sixteen(text: &[u8]) -> Option<Self> {
        let (mantissa, exponent) = split_exponent(text, b'p')?;
        let (digits, places) = digits_of(mantissa, 16)?;
        let mut number = Self::default();
        for digit in digits {
            number.multiply_and_add(16, digit.into());
        }
        let exponent = if number.digits.is_empty() { 0 } else { exponent - 4 * places };
        let mut steps = exponent.unsigned_abs();
        if steps > BINARY_EXPONENT_MAX + 4 * mantissa.len() as u64 {
            return None;
        }
        // Dividing by two is multiplying by five and moving the point.
        let base: u64 = if exponent < 0 { 5 } else { 2 };
        number.exponent = exponent.min(0);
        while steps > 0 {
            let step = steps.min(24);
            number.multiply_and_add(base.pow(u32::try_from(step).ok()?), 0);
            steps -= step;
        }
        Some(number)
    }

    fn multiply_and_add(&mut self, factor: u64, mut carry: u64) {
        for digit in &mut self.digits {
            carry += u64::from(*digit) * factor;
            (*digit, carry) = ((carry % 10) as u8, carry / 10);
        }
        while carry > 0 {
            self.digits.push((carry % 10) as u8);
            carry /= 10;
        }
    }

    fn trimmed(mut self) -> Self {
        while self.digits.pop_if(|digit| *digit == 0).is_some() {}
        self
    }

    /// The power of ten just above the first digit.
    fn order(&self) -> i64 {
        self.exponent.saturating_add_unsigned(self.digits.len() as u64)
    }

    /// The digit that counts this power of ten.
    fn digit(&self, power: i64) -> u8 {
        let at = usize::try_from(power - self.exponent).ok();
        at.and_then(|at| self.digits.get(at)).copied().unwrap_or(0)
    }

    /// Compares the magnitude with one of the limits.
    fn compare(&self, (digits, order): (&[u8], i64)) -> std::cmp::Ordering {
        let own = self.digits.iter().rev().map(|digit| b'0' + digit);
        self.order().cmp(&order).then_with(|| own.cmp(digits.iter().copied()))
    }

    fn plus(&self, other: &Self) -> Self {
        let powers = self.exponent.min(other.exponent)..=self.order().max(other.order());
        let differs = powers.clone().rfind(|power| self.digit(*power) != other.digit(*power));
        let is_smaller = differs.is_some_and(|power| self.digit(power) < other.digit(power));
        let (large, small) = if is_smaller { (other, self) } else { (self, other) };
        let sign = if large.negative == small.negative { 1 } else { -1 };
        let (exponent, mut carry) = (*powers.start(), 0);
        let digits = powers.map(|power| {
            let sum = large.digit(power).cast_signed() + sign * small.digit(power).cast_signed();
            let sum = sum + carry;
            carry = sum.div_euclid(10);
            sum.rem_euclid(10).unsigned_abs()
        });
        Self { negative: large.negative, digits: digits.collect(), exponent }.trimmed()
    }

    /// The number with exactly [`PLACES`] digits after the point. A half is rounded to the even digit, as `printf` does.
    fn rounded(&self) -> Self {
        let exponent = 0_i64.saturating_sub_unsigned(PLACES as u64);
        let digits = (exponent..self.order()).map(|power| self.digit(power)).collect();
        let mut rounded = Self { negative: self.negative, digits, exponent };
        let first_dropped = self.digit(exponent - 1);
        let is_half =
            first_dropped == 5 && (self.exponent..exponent - 1).all(|power| self.digit(power) == 0);
        let is_up = if is_half { self.digit(exponent) % 2 == 1 } else { first_dropped >= 5 };
        rounded.multiply_and_add(1, is_up.into());
        rounded.trimmed()
    }

    /// The shortest text without an exponent.
    fn text(&self) -> String {
        let digit = |power| char::from(b'0' + self.digit(power));
        let mut text =
            String::from(if self.negative && !self.digits.is_empty() { "-" } else { "" });
        text.extend((0..self.order().max(1)).rev().map(digit));
        text.push('.');
        text.extend((self.exponent..0).rev().map(digit));
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    }
}

pub(crate) fn split_sign(text: &[u8]) -> (bool, &[u8]) {
    match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] | rest => (false, rest),
    }
}

/// Returns the text before the marker, and the exponent after it. An exponent far out of range is reduced.
pub(crate) fn split_exponent(text: &[u8], marker: u8) -> Option<(&[u8], i64)> {
    let Some(at) = text.iter().position(|byte| byte.eq_ignore_ascii_case(&marker)) else {
        return Some((text, 0));
    };
    let (negative, digits) = split_sign(&text[at + 1..]);
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let append = |sum: i64, digit: &u8| (10 * sum + i64::from(digit - b'0')).min(1_000_000);
    let exponent = digits.iter().fold(0, append);
    Some((&text[..at], if negative { -exponent } else { exponent }))
}

/// Returns the digits of a mantissa from left to right, and how many of them follow the point.
pub(crate) fn digits_of(text: &[u8], radix: u32) -> Option<(Vec<u8>, i64)> {
    let mut parts = text.splitn(2, |byte| *byte == b'.');
    let (whole, fraction) = (parts.next()?, parts.next().unwrap_or_default());
    let digit = |byte: &u8| u8::try_from(char::from(*byte).to_digit(radix)?).ok();
    let digits: Vec<u8> = whole.iter().chain(fraction).map(digit).collect::<Option<_>>()?;
    (!digits.is_empty()).then_some((digits, i64::try_from(fraction.len()).ok()?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn add(left: &str, right: &str) -> Result<String, SumError> {
        sum(left.as_bytes(), right.as_bytes())
    }

    #[test]
    fn decimals_are_added_as_decimals() {
        for (left, right, expected) in [
            ("0.1", "0.2", "0.3"),
            ("9007199254740992", "1", "9007199254740993"),
            ("0", "9007199254740993", "9007199254740993"),
            ("0.3", "-0.3", "0"),
            ("-0", "-0.0", "0"),
            ("-1.5", "0.25", "-1.25"),
            ("-0.5", "0.25", "-0.25"),
            ("+.5", "1", "1.5"),
            ("10.", "90", "100"),
            ("5e3", "200", "5200"),
            ("0.00000000000000001", "1e-17", "0.00000000000000002"),
            ("1", "1e22", "10000000000000000000001"),
            ("1700000000000000000000", "1e20", "1800000000000000000000"),
            ("0x10", "0X1P-2", "16.25"),
            ("-0x.8", "0x1.ep+3", "14.5"),
            ("0e99999999999999999999", "0x0p99999999", "0"),
        ] {
            assert_eq!(add(left, right).as_deref(), Ok(expected), "{left} + {right}");
        }
    }

    #[test]
    fn sums_are_rounded_to_seventeen_places() {
        assert_eq!(add("-1e-18", "0").as_deref(), Ok("0"));
        assert_eq!(add("1e-4950", "2").as_deref(), Ok("2"));
        assert_eq!(add("0.999999999999999996", "9").as_deref(), Ok("10"));
        assert_eq!(add("3e-18", "3e-18").as_deref(), Ok("0.00000000000000001"));
    }

    #[test]
    fn adding_and_subtracting_a_number_with_eighteen_places_gives_zero() {
        for last_digits in 0..100 {
            let number = format!("0.0243902439024390{last_digits:02}");
            let first = add("0", &number).unwrap();
            assert_eq!(add(&first, &format!("-{number}")).as_deref(), Ok("0"), "{number}");
        }
        assert_eq!(add("5.1e-18", "0").as_deref(), Ok("0.00000000000000001"));
    }

    #[test]
    fn the_range_is_that_of_redis() {
        assert_eq!(add("1e309", "1e309"), Ok(format!("2{}", "0".repeat(309))));
        assert_eq!(add("0x1p16383", "0").map(|text| text.len()), Ok(4_932));
        for (left, right) in [("inf", "1"), ("1", "-Infinity"), ("1e4932", "1e4932")] {
            assert_eq!(add(left, right), Err(SumError::NotFinite), "{left} + {right}");
        }
        let long = "0".repeat(TEXT_BYTES_MAX + 1);
        let out_of_range = ["1.2e4932", "1e-4952", "0x1p16384", "0x1p-99999", &long];
        let malformed = ["", ".", "-", ".+5", "1.-5", "1..5", " 1", "1 ", "nan", "1e", "0x", "1\0"];
        for bad in out_of_range.into_iter().chain(malformed) {
            assert_eq!(add(bad, "1"), Err(SumError::NotAFloat), "{bad}");
            assert_eq!(add("inf", bad), Err(SumError::NotAFloat), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn scaled_integers_add_as_integers(left: i64, right: i64, places in 0..=PLACES) {
            let scaled = |number: i128| format!("{number}e-{places}");
            let found = add(&scaled(left.into()), &scaled(right.into())).unwrap();
            let expected = (i128::from(left) + i128::from(right)).to_string();
            prop_assert_eq!(add(&format!("{found}e{places}"), "0"), Ok(expected));
        }
    }
}
