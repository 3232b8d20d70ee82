//! Decimal numbers as text: C's `%g`, which Lua and Redis print with, and exact sums for `INCRBYFLOAT`.

/// The text of a number with so many digits that mean something.
pub fn general(number: f64, digits: usize) -> String {
    if !number.is_finite() {
        let text = if number.is_nan() { "nan" } else { "inf" };
        return if number < 0.0 { format!("-{text}") } else { text.to_owned() };
    }
    let digits = digits.max(1);
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    match usize::try_from(exponent) {
        Ok(whole) if whole < digits => shortened(&format!("{number:.*}", digits - 1 - whole)),
        Err(_) if exponent >= -4 => {
            let places = digits - 1 + exponent.unsigned_abs() as usize;
            shortened(&format!("{number:.places$}"))
        }
        _ => {
            let sign = if exponent < 0 { '-' } else { '+' };
            format!("{}e{sign}{:02}", shortened(mantissa), exponent.unsigned_abs())
        }
    }
}

fn shortened(text: &str) -> String {
    let text =
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text };
    text.to_owned()
}

/// Digits after the point that are added exactly: as many as Redis shows.
const PLACES: usize = 17;

/// Why two texts have no sum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SumError {
    /// One of them is not a number.
    NotAFloat,
    /// The sum is infinite.
    NotFinite,
}

/// The sum of two decimal numbers, as text.
///
/// It is exact if both have at most 17 digits after the point and about twenty before it, so 0.1 + 0.2 is 0.3. Numbers
/// with an exponent or more digits are added as `f64`.
pub fn sum(left: &[u8], right: &[u8]) -> Result<String, SumError> {
    let parse = |text| {
        let number = crate::number::float(text).ok_or(SumError::NotAFloat)?;
        let exact = std::str::from_utf8(text).ok().and_then(fixed);
        Ok((number, exact.or_else(|| fixed(&number.to_string()))))
    };
    let ((left, exact_left), (right, exact_right)) = (parse(left)?, parse(right)?);
    if let Some(sum) = exact_left.zip(exact_right).and_then(|(left, right)| left.checked_add(right))
    {
        return Ok(fixed_text(sum));
    }
    let sum = left + right;
    if sum.is_finite() { Ok(sum.to_string()) } else { Err(SumError::NotFinite) }
}

/// The text of a number in units of its last place, if it fits. It must be known to be a number.
fn fixed(number: &str) -> Option<i128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let fits = fraction.len() <= PLACES;
    fits.then(|| format!("{whole}{fraction:0<PLACES$}").parse().ok()).flatten()
}

/// The shortest text of what [`fixed`] gives.
fn fixed_text(units: i128) -> String {
    let sign = if units < 0 { "-" } else { "" };
    let digits = format!("{:0>1$}", units.unsigned_abs(), PLACES + 1);
    let (whole, fraction) = digits.split_at(digits.len() - PLACES);
    let text = format!("{sign}{whole}.{fraction}");
    let text = text.trim_end_matches('0').trim_end_matches('.').to_owned();
    debug_assert_eq!(fixed(&text), Some(units), "a sum is read again as what it was");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_in_c() {
        for (number, digits, expected) in [
            (0.0, 17, "0"),
            (-0.0, 14, "-0"),
            (1.0, 17, "1"),
            (10.0, 17, "10"),
            (0.1, 17, "0.10000000000000001"),
            (0.1, 14, "0.1"),
            (1e14, 14, "1e+14"),
            (1e13, 14, "10000000000000"),
            (1e17, 17, "1e+17"),
            (123_456_789_012_345_680.0, 17, "1.2345678901234568e+17"),
            (9_007_199_254_740_993.0, 17, "9007199254740992"),
            (0.000_1, 14, "0.0001"),
            (0.000_01, 14, "1e-05"),
            (-3.5, 14, "-3.5"),
            (99.99, 3, "100"),
            (f64::INFINITY, 14, "inf"),
        ] {
            assert_eq!(general(number, digits), expected);
        }
    }

    #[test]
    fn decimals_are_added_as_decimals() {
        for (left, right, expected) in [
            ("0.1", "0.2", "0.3"),
            ("9007199254740992", "1", "9007199254740993"),
            ("0", "9007199254740993", "9007199254740993"),
            ("0.3", "-0.3", "0"),
            ("-1.5", "0.25", "-1.25"),
            ("-0.5", "0.25", "-0.25"),
            ("+.5", "1", "1.5"),
            ("10.", "90", "100"),
            ("5e3", "200", "5200"),
            ("0.00000000000000001", "1e-17", "0.00000000000000002"),
            // These do not fit, and are as exact as an `f64`.
            ("0.000000000000000001", "0", "0.000000000000000001"),
            ("1", "1e22", "10000000000000000000000"),
            ("1700000000000000000000", "1e20", "1800000000000000000000"),
        ] {
            assert_eq!(sum(left.as_bytes(), right.as_bytes()).as_deref(), Ok(expected), "{left}");
        }
        for bad in ["", ".", "-", ".+5", "1.-5", "1..5", " 1", "nan"] {
            assert_eq!(sum(bad.as_bytes(), b"1"), Err(SumError::NotAFloat), "{bad}");
        }
        assert_eq!(sum(b"inf", b"1"), Err(SumError::NotFinite));
    }
}
