//! Parses amounts as people write them: `2KB`, `1.5 TiB`, `200k`, `1,000,000`, `99.999 %`.

use moim_api::size::parse_bytes;

/// Units of counts.
const COUNTS: [(&str, f64); 4] = [("", 1.0), ("K", 1e3), ("M", 1e6), ("G", 1e9)];

/// The largest accepted count. A larger one is probably a typing mistake.
const COUNT_MAX: f64 = 1e18;

/// Parses a size, and returns it in bytes.
#[expect(clippy::cast_precision_loss, reason = "a plan needs only the first digits")]
pub(super) fn bytes(text: &str) -> Result<f64, String> {
    parse_bytes(text).map(|bytes| bytes as f64)
}

/// Parses a count, such as `200k`.
pub(super) fn count(text: &str) -> Result<f64, String> {
    parse_count(text)
        .ok_or_else(|| format!("'{text}' is not a number: write it as 200k, 50M or 1,000,000"))
}

/// Parses a percentage, and returns it as a fraction from 0 to 1.
pub(super) fn share(text: &str) -> Result<f64, String> {
    let number = text.strip_suffix('%').and_then(|number| number.trim_end().parse::<f64>().ok());
    let percent = number.filter(|percent| (0.0..=100.0).contains(percent));
    percent
        .map(|percent| percent / 100.0)
        .ok_or_else(|| format!("'{text}' is not a percentage: write it as 80% or 99.999%"))
}

/// Parses a positive duration, and returns it in milliseconds.
pub(super) fn duration(text: &str) -> Result<u64, String> {
    match moim_api::duration::parse_ms(text)? {
        0 => Err("the duration must be greater than zero".to_owned()),
        ms => Ok(ms),
    }
}

fn parse_count(text: &str) -> Option<f64> {
    let end = text.find(|letter: char| letter.is_ascii_alphabetic()).unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let digits: String = number.trim_end().chars().filter(|it| !matches!(it, ',' | '_')).collect();
    let is_plain = digits.chars().all(|letter| letter.is_ascii_digit() || letter == '.');
    let number: f64 = digits.parse().ok().filter(|_| is_plain)?;
    let unit = unit.to_ascii_uppercase();
    let (_, factor) = COUNTS.iter().find(|(name, _)| *name == unit)?;
    Some(number * factor).filter(|count| *count <= COUNT_MAX)
}

/// Formats a size. The units are powers of ten, so that the user can compare it with the size of a disk.
pub(super) fn show_bytes(bytes: f64) -> String {
    let (unit, factor) = [("TB", 1e12), ("GB", 1e9), ("MB", 1e6), ("KB", 1e3)]
        .into_iter()
        .find(|(_, least)| bytes >= *least)
        .unwrap_or(("B", 1.0));
    format!("{} {unit}", show(bytes / factor))
}

/// Formats a duration in seconds, minutes, hours or days.
pub(super) fn show_seconds(seconds: f64) -> String {
    let units = [("days", 86_400.0), ("hours", 3_600.0), ("minutes", 60.0)];
    let (unit, factor) =
        units.into_iter().find(|it| seconds >= 2.0 * it.1).unwrap_or(("seconds", 1.0));
    format!("{} {unit}", show(seconds / factor))
}

/// Formats a count with thousands separators.
pub(super) fn show_count(count: f64) -> String {
    let digits = format!("{count:.0}");
    let groups: Vec<_> = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect();
    groups.join(",")
}

/// Formats a number with about three digits, and drops trailing zeros after the decimal point.
pub(super) fn show(number: f64) -> String {
    let decimals = if number >= 100.0 {
        0
    } else if number >= 10.0 {
        1
    } else {
        2
    };
    let text = format!("{number:.decimals$}");
    if !text.contains('.') {
        return text;
    }
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Formats a fraction as a percentage, with enough decimals to show its leading nines.
pub(super) fn show_share(share: f64) -> String {
    // The threshold is just below one, because few of these numbers are exact in binary.
    let is_seen = |missing: f64, digits: i32| missing * 10_f64.powi(digits + 2) > 0.999;
    let decimals = match 1.0 - share {
        missing if missing > 0.01 || missing <= 0.0 => 0,
        missing => (1..12).find(|&digits| is_seen(missing, digits)).unwrap_or(12),
    };
    // Round down, because rounding up could show an extra nine.
    let whole = 10_f64.powi(decimals);
    let percent =
        if decimals > 0 { (share * 100.0 * whole + 1e-3).floor() / whole } else { share * 100.0 };
    let decimals = usize::try_from(decimals).unwrap_or(0);
    format!("{percent:.decimals$} %")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_read_as_people_write_them() {
        for (text, expected) in [("1,000,000", 1e6), ("200k", 2e5), ("50M", 5e7), ("1_000", 1e3)] {
            assert_eq!(count(text), Ok(expected), "{text}");
        }
        assert_eq!((share("80%"), share("99.5 %")), (Ok(0.8), Ok(0.995)));
    }

    #[test]
    fn an_ambiguous_amount_is_rejected() {
        for text in ["", "k", "2KB", "-1", "1e3", "inf", "nan", "9999999999G"] {
            assert!(count(text).unwrap_err().contains("is not a number"), "{text}");
        }
        for text in ["0.8", "80", "101%", "-1%", "nan%"] {
            assert!(share(text).unwrap_err().contains("is not a percentage"), "{text}");
        }
        assert!(duration("0s").is_err() && duration("10").is_err());
    }

    #[test]
    fn every_shown_size_and_duration_is_accepted() {
        for number in (0..70).map(|power| 1.5_f64.powi(power)) {
            let size = show_bytes(number * 1e3);
            assert!((bytes(&size).unwrap() / 1e3 / number - 1.0).abs() < 0.01, "{size}");
        }
        for (seconds, ms) in [
            (0.25, 250),
            (95.0, 95_000),
            (140.0, 139_800),
            (8_400.0, 8_388_000),
            (2e5, 199_584_000),
        ] {
            assert_eq!(duration(&show_seconds(seconds)), Ok(ms), "{seconds}");
        }
    }

    #[test]
    fn amounts_are_shown_short() {
        let shown = [2_000.0, 5e11, 1.25e12, 12.0].map(show_bytes);
        assert_eq!(shown, ["2 KB", "500 GB", "1.25 TB", "12 B"]);
        assert_eq!((show_count(1_000_000.0), show_count(12.0)), ("1,000,000".into(), "12".into()));
        let shares = [0.8, 0.999_99, 0.999_997_4, 1.0, 0.0].map(show_share);
        assert_eq!(shares, ["80 %", "99.999 %", "99.9997 %", "100 %", "0 %"]);
    }
}
