//! Reads 64-bit floats as Redis does, which is with C's `strtod`: decimal or hexadecimal digits, or infinity.

use crate::before_nul;
use crate::sum::{digits_of, split_exponent, split_sign};

/// A number that was read, rounded to the nearest float.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Parsed {
    pub(crate) value: f64,
    /// Whether the number was too large or too small, and became infinity or zero.
    pub(crate) is_out_of_range: bool,
}

/// Reads a score or a weight. The whole text must be a number that is in range.
pub(crate) fn strict(text: &[u8]) -> Option<f64> {
    parse(text).filter(|parsed| !parsed.is_out_of_range).map(|parsed| parsed.value)
}

/// Reads the bound of a range or a sort key. The text ends at a NUL byte and may begin with white space. An empty text
/// is zero.
pub(crate) fn lenient(text: &[u8]) -> Option<Parsed> {
    let text = before_nul(text);
    let Some(start) = text.iter().position(|byte| !matches!(byte, b' ' | b'\t'..=b'\r')) else {
        return text.is_empty().then_some(Parsed { value: 0.0, is_out_of_range: false });
    };
    parse(&text[start..])
}

fn parse(text: &[u8]) -> Option<Parsed> {
    let (is_negative, unsigned) = split_sign(text);
    let (value, mantissa) = if let [b'0', b'x' | b'X', digits @ ..] = unsigned {
        let (mantissa, exponent) = split_exponent(digits, b'p')?;
        let magnitude = hexadecimal(mantissa, exponent)?;
        (if is_negative { -magnitude } else { magnitude }, mantissa)
    } else {
        let value = str::from_utf8(text).ok()?.parse().ok().filter(|it: &f64| !it.is_nan())?;
        let is_decimal = |byte: &&u8| byte.is_ascii_digit() || **byte == b'.';
        (value, &unsigned[..unsigned.iter().take_while(is_decimal).count()])
    };
    let has_digits = || mantissa.iter().any(|byte| !matches!(byte, b'0' | b'.'));
    Some(Parsed { value, is_out_of_range: (value == 0.0 || value.is_infinite()) && has_digits() })
}

/// The number `mantissa` × 2^`exponent`.
#[expect(clippy::cast_precision_loss, reason = "the cast rounds to the nearest float")]
fn hexadecimal(mantissa: &[u8], exponent: i64) -> Option<f64> {
    let (digits, places) = digits_of(mantissa, 16)?;
    let (mut bits, mut exponent) = (0_u64, exponent - 4 * places);
    for digit in digits {
        if bits >> 60 == 0 {
            bits = bits << 4 | u64::from(digit);
        } else {
            // Digits that do not fit can only decide a tie in rounding.
            bits |= u64::from(digit != 0);
            exponent += 4;
        }
    }
    // One power of two could overflow where the product does not, so the exponent is applied in two halves.
    let exponent = i32::try_from(exponent.clamp(-2_000, 2_000)).ok()?;
    Some(bits as f64 * 2_f64.powi(exponent / 2) * 2_f64.powi(exponent - exponent / 2))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_score_is_a_whole_number_in_range() {
        for (text, expected) in [
            ("+1.5", 1.5),
            (".5", 0.5),
            ("5.", 5.0),
            ("-INFinity", f64::NEG_INFINITY),
            ("0e999", 0.0),
            ("5e-324", 5e-324),
            ("0x10", 16.0),
            ("-0X1.8p-1", -0.75),
            ("0x1p-1074", 5e-324),
            ("0x1.fffffffffffffp1023", f64::MAX),
            ("0x1.00000000000008000001", 1.0 + f64::EPSILON),
        ] {
            assert_eq!(strict(text.as_bytes()), Some(expected), "{text}");
        }
        for text in
            ["", " 1", "1 ", "1\0", "nan", "1e", "--1", "0x", "0x-1", "1e309", "1e-400", "0x1p1024"]
        {
            assert_eq!(strict(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn a_bound_may_be_empty_indented_or_out_of_range() {
        let value = |text: &str| lenient(text.as_bytes()).map(|parsed| parsed.value);
        assert_eq!(value(""), Some(0.0));
        assert_eq!(value(" \t2\0x"), Some(2.0));
        assert_eq!(value("1e309"), Some(f64::INFINITY));
        assert_eq!([value(" "), value("2 "), value("nan")], [None; 3]);
    }

    proptest! {
        #[test]
        fn every_printed_float_is_read_back(number in any::<f64>().prop_filter("NaN", |it| !it.is_nan())) {
            let text = crate::decimal::shortest(number);
            prop_assert_eq!(strict(text.as_bytes()).map(f64::to_bits), Some(number.to_bits()));
        }

        #[test]
        fn no_text_is_read_as_nan(text in "[-+]?(0x)?[0-9a-fpn.+-]{0,30}") {
            prop_assert!(!lenient(text.as_bytes()).is_some_and(|parsed| parsed.value.is_nan()));
        }
    }
}
