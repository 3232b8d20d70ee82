//! The value of `max_bytes`: a number of bytes, or a text with a unit.

use moim_api::size::parse_bytes;
use toml::Value;

use super::setting::Setting;

/// The smallest limit. Every node gets a share of it, which should hold some values.
const BYTES_MIN: u64 = 1 << 20;

/// The size limit of a namespace in bytes, or 0 for none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SizeLimit(pub u64);

impl Setting for SizeLimit {
    fn show(&self) -> Value {
        self.0.show()
    }

    fn read(value: &Value) -> Result<Self, String> {
        match value.as_str().map_or_else(|| u64::read(value), parse_bytes)? {
            1..BYTES_MIN => {
                Err(format!("the smallest limit is 1MiB ({BYTES_MIN}), and 0 means no limit"))
            }
            bytes => Ok(Self(bytes)),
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
        assert_eq!(["1MB", "-1", "GiB", "0.5B", "3 miles", "9999999TiB"].map(read), [None; 6]);
    }
}
