//! Parses and prints durations such as `1500ms`, `10s`, `30m`, `12h` and `7d`.

const UNITS: [(&str, u64); 5] =
    [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

/// `humantime` panics if the parts of a duration add up to exactly 2^64 seconds. That sum needs more digits than this.
const DIGITS_MAX: usize = 18;

/// Parses a text such as `30m`, `1.5 s` or `1d 4h` into milliseconds. Every number except 0 needs a unit.
///
/// The result is rounded up, because 0 often means no limit.
pub fn parse_ms(text: &str) -> Result<u64, String> {
    let invalid = || {
        format!(
            "'{text}' is not a duration; use a number with ms, s, m, h or d, such as 30m or 1.5s"
        )
    };
    // `humantime` reads `30M` as months, but it is more likely a slip for minutes.
    if text.contains('M') || text.bytes().filter(u8::is_ascii_digit).count() > DIGITS_MAX {
        return Err(invalid());
    }
    let duration = humantime::parse_duration(text).map_err(|_unparsed| invalid())?;
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).map_err(|_too_long| invalid())
}

/// Prints a duration with at most two units: `1d 4h`, `12s`, `340ms`.
pub fn print_ms(ms: u64) -> String {
    let coarsest = UNITS.iter().rposition(|&(_, factor)| ms >= factor).unwrap_or(0);
    let (unit, factor) = UNITS[coarsest];
    let rest = ms % factor;
    match coarsest.checked_sub(1).map(|finer| UNITS[finer]) {
        Some((finer, per)) if coarsest >= 2 && rest >= per => {
            format!("{}{unit} {}{finer}", ms / factor, rest / per)
        }
        _ => format!("{}{unit}", ms / factor),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_read() {
        for (text, ms) in
            [("0s", 0), ("1.5 s", 1_500), ("1d 4h", 100_800_000), ("500us", 1), ("1.2ms", 2)]
        {
            assert_eq!(parse_ms(text), Ok(ms), "{text}");
        }
        for bad in [
            "",
            "10",
            "s",
            "-1s",
            "10S",
            "30M",
            "9999999999999999d",
            "99999999999999999s",
            "18446744073709551615s 1000ms",
            "5124095576030431h 15.5s 0.5s",
        ] {
            assert!(parse_ms(bad).unwrap_err().contains("not a duration"), "{bad}");
        }
    }

    #[test]
    fn people_get_two_units_at_most() {
        for (ms, text) in [
            (0, "0ms"),
            (340, "340ms"),
            (12_345, "12s"),
            (1_800_000, "30m"),
            (1_805_000, "30m 5s"),
            (100_800_000, "1d 4h"),
        ] {
            assert_eq!(print_ms(ms), text);
        }
    }
}
