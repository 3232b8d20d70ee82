//! Converts values with units, such as `30m` and `2GiB`, to the unit in a setting's name.

use moim_api::duration::parse_ms;
use toml::Value;

use super::size_limit::{UNITS, parse_size};

/// Returns the number for a duration or a size that has a unit. Any other value is returned unchanged.
pub(super) fn convert(name: &str, value: &Value) -> Result<Value, String> {
    let has_unit = |text: &&str| {
        text.starts_with(|c: char| c.is_ascii_digit()) && text.ends_with(char::is_alphabetic)
    };
    let number = match value.as_str().filter(has_unit) {
        Some(text) if name.ends_with("_ms") => parse_ms(text)?,
        Some(text) if name.contains("bytes") => parse_bytes(text)?,
        _ => return Ok(value.clone()),
    };
    i64::try_from(number)
        .map(Value::Integer)
        .map_err(|_too_large| format!("the largest value is {}", i64::MAX))
}

fn parse_bytes(text: &str) -> Result<u64, String> {
    let bytes = parse_size(text, &UNITS).and_then(|bytes| u64::try_from(bytes).ok());
    bytes.ok_or_else(|| {
        "use a whole number with B, KB, MB, GB, TB, KiB, MiB, GiB or TiB, such as 512MiB".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    #[test]
    fn durations_and_sizes_take_their_own_units() {
        let mut config = Config::default();
        config.add_namespace("a:ttl_ms=30m,max_pair_bytes=2KiB").unwrap();
        config
            .read_namespaces(&"b = { ttl_ms = '1s', max_pair_bytes = '2KB' }".parse().unwrap())
            .unwrap();
        let read: Vec<_> =
            config.cluster.namespaces.iter().map(|it| (it.ttl_ms, it.max_pair_bytes)).collect();
        assert_eq!(read, [(1_800_000, Some(2_048)), (1_000, Some(2_000))]);
        for (setting, advice) in [
            ("ttl_ms=2KiB", "not a duration"),
            ("max_pair_bytes=30m", "such as 512MiB"),
            ("max_pair_bytes=99999999TiB", "such as 512MiB"),
        ] {
            assert!(
                config.add_namespace(&format!("a:{setting}")).unwrap_err().contains(advice),
                "{setting}"
            );
        }
    }
}
