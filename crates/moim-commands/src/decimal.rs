//! Prints floats: in the format of C's `%g`, as Lua does, and in the shortest form, as Redis does.

/// Redis prints whole numbers up to 2^62 with all their digits.
const WHOLE_MAX: f64 = 4_611_686_018_427_387_904.0;

/// Formats a number with `digits` significant digits.
pub fn general(number: f64, digits: usize) -> String {
    if !number.is_finite() {
        let text = if number.is_nan() { "nan" } else { "inf" };
        return if number < 0.0 { format!("-{text}") } else { text.to_owned() };
    }
    let digits = digits.max(1);
    if let Some(whole) = short_integer(number).map(|whole| whole.to_string())
        && whole.len() <= digits
    {
        return whole;
    }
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

/// The text of a score or a coordinate: the fewest digits that identify the number, in the notation that Redis chooses.
pub fn shortest(number: f64) -> String {
    if let Some(whole) = short_integer(number) {
        return whole.to_string();
    }
    if number == 0.0 || !number.is_finite() {
        return general(number, 1);
    }
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: isize = exponent.parse().unwrap_or(0);
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count().cast_signed();
    let exponent_of_last_digit = exponent + 1 - digits;
    if (-6..=7).contains(&exponent_of_last_digit) || exponent.abs() < 4 {
        number.to_string()
    } else {
        format!("{mantissa}e{exponent:+}")
    }
}

/// Most scores are whole numbers, which are much faster to print as integers. Zero is left out because it has a sign.
#[expect(clippy::cast_possible_truncation, reason = "the number is whole and in range")]
fn short_integer(number: f64) -> Option<i64> {
    (number.fract() == 0.0 && (1.0..=WHOLE_MAX).contains(&number.abs())).then_some(number as i64)
}

fn shortened(text: &str) -> String {
    let text =
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text };
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_are_written_as_in_redis() {
        let texts = "0 -inf 1.1 -0.000001 1e-7 1.5e-6 0.001234567 1.234567e-4 1234.1234567 1.23451234567e+4 \
            4611686018427387904 5e+18 123456789012345670000000 1.2345678901234568e+24";
        for text in texts.split(' ') {
            assert_eq!(shortest(text.parse().unwrap()), text);
        }
    }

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
            (-120.0, 3, "-120"),
            (1_200.0, 3, "1.2e+03"),
            (99.99, 3, "100"),
            (f64::INFINITY, 14, "inf"),
        ] {
            assert_eq!(general(number, digits), expected);
        }
    }
}
