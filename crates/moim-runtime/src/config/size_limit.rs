//! The value of `max_bytes`: a number of bytes, or a text with a unit.

use toml::Value;

use super::setting::Setting;

/// The smallest limit. Every node gets a share of it, which should hold some values.
const BYTES_MIN: u64 = 1 << 20;

pub(super) const UNITS: [(&str, u64); 10] = [
    ("", 1),
    ("b", 1),
    ("kb", 1_000),
    ("mb", 1_000_000),
    ("gb", 1_000_000_000),
    ("tb", 1_000_000_000_000),
    ("kib", 1 << 10),
    ("mib", 1 << 20),
    ("gib", 1 << 30),
    ("tib", 1 << 40),
];

/// The size limit of a namespace in bytes, or 0 for none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SizeLimit(pub u64);

/// Parses a whole number with one of these lower-case units. The result fits into a TOML integer.
pub fn parse_size(text: &str, units: &[(&str, u64)]) -> Option<i64> {
    let (number, unit) =
        text.split_at(text.find(|it: char| !it.is_ascii_digit()).unwrap_or(text.len()));
    let (_, factor) = units.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit.trim()))?;
    number.parse::<u64>().ok()?.checked_mul(*factor)?.try_into().ok()
}

impl Setting for SizeLimit {
    fn show(&self) -> Value {
        self.0.show()
    }

    fn read(value: &Value) -> Result<Self, String> {
        let bytes = value.as_integer().or_else(|| parse_size(value.as_str()?, &UNITS));
        match bytes.and_then(|bytes| u64::try_from(bytes).ok()) {
            None => {
                Err("a whole number of bytes is expected, or a size such as 500MB or 10GiB"
                    .to_owned())
            }
            Some(1..BYTES_MIN) => {
                Err(format!("the smallest limit is 1MiB ({BYTES_MIN}), and 0 means no limit"))
            }
            Some(bytes) => Ok(Self(bytes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_takes_units_and_is_zero_or_at_least_a_mebibyte() {
        let read = |text: &str| SizeLimit::read(&text.into()).ok().map(|it| it.0);
        assert_eq!(
            ["10GiB", "500 mb", "1048576", "0"].map(read),
            [10 << 30, 500_000_000, 1 << 20, 0].map(Some)
        );
        assert_eq!(["1MB", "-1", "GiB", "1.5GiB", "3 miles", "9999999TiB"].map(read), [None; 6]);
    }
}
