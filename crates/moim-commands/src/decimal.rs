//! Numbers in the format of C's `%g`, which Lua and Redis print with.

/// The text of a number with so many digits that mean something.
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

/// The text of a number with up to 17 digits after the point and no exponent, as Redis prints coordinates.
pub fn fixed(number: f64) -> String {
    let text = shortened(&format!("{number:.17}"));
    if text == "-0" { "0".to_owned() } else { text }
}

/// Most scores are whole numbers, which are much faster to print as integers. Zero is left out because it has a sign.
#[expect(clippy::cast_possible_truncation, reason = "the number is whole and in range")]
fn short_integer(number: f64) -> Option<i64> {
    (number.fract() == 0.0 && (1.0..1e17).contains(&number.abs())).then_some(number as i64)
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
