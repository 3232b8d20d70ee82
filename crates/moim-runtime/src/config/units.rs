//! Converts values with units, such as `30m` and `2GiB`, to the unit in a setting's name.

use moim_api::duration::parse_ms;
use moim_api::size::parse_bytes;
use toml::Value;

/// Returns the number for a duration or a size that has a unit. Any other value is returned unchanged.
pub fn convert_unit(name: &str, value: &Value) -> Result<Value, String> {
    let has_unit = |text: &&str| {
        text.starts_with(|c: char| c.is_ascii_digit()) && text.ends_with(char::is_alphabetic)
    };
    let number = match value.as_str().filter(has_unit) {
        Some(text) if name.contains("_ms") => parse_ms(text)?,
        Some(text) if name.contains("bytes") => parse_bytes(text)?,
        _ => return Ok(value.clone()),
    };
    i64::try_from(number)
        .map(Value::Integer)
        .map_err(|_too_large| format!("the largest value is {}", i64::MAX))
}

#[cfg(test)]
mod tests {
    use moim_api::duration::print_ms;
    use moim_api::words;

    use crate::config::{Config, SettingReference};

    const DURATION: &str = "node.scrub_interval_ms";
    const SIZE: &str = "node.memory_bytes";

    /// Returns the value that `--set path=text` gives to one of the two settings above.
    fn value_of(path: &str, text: &str) -> u64 {
        let mut config = Config::default();
        config.set_from("--set", path, text).unwrap();
        if path == SIZE { config.node.memory_bytes } else { config.node.scrub_interval_ms }
    }

    #[test]
    fn each_documented_spelling_keeps_its_value() {
        for (text, ms) in [
            ("250", 250),
            ("0s", 0),
            ("1500ms", 1_500),
            ("10s", 10_000),
            ("30m", 1_800_000),
            ("12h", 43_200_000),
            ("365d", 31_536_000_000),
        ] {
            assert_eq!(value_of(DURATION, text), ms, "{text}");
        }
        for (text, bytes) in [
            ("1048576", 1 << 20),
            ("7B", 7),
            ("2KB", 2_000),
            ("20MB", 20_000_000),
            ("10gb", 10_000_000_000),
            ("15.36TB", 15_360_000_000_000),
            ("512KiB", 512 << 10),
            ("64MiB", 64 << 20),
            ("10GiB", 10 << 30),
            ("2TiB", 2 << 40),
        ] {
            assert_eq!(value_of(SIZE, text), bytes, "{text}");
        }
    }

    #[test]
    fn every_printed_size_and_duration_is_accepted() {
        for number in (0..39).map(|power| 3_u64.pow(power)).chain([0]) {
            let size = words::bytes(number);
            assert!(value_of(SIZE, &size).abs_diff(number) <= number / 20, "{size}");
            let duration = print_ms(number);
            assert!(value_of(DURATION, &duration).abs_diff(number) <= number / 2, "{duration}");
        }
        // Messages, progress lines and reports have these forms.
        for (text, ms) in [
            ("500 µs", 1),
            ("500us", 1),
            ("12 ms", 12),
            ("2.5 s", 2_500),
            ("3 min", 180_000),
            ("2 h", 7_200_000),
            ("1d 4h", 100_800_000),
        ] {
            assert_eq!(value_of(DURATION, text), ms, "{text}");
        }
        for (text, bytes) in
            [("1.5 GiB", 1_610_612_736), ("64 MiB", 64 << 20), ("4096 bytes", 4_096)]
        {
            assert_eq!(value_of(SIZE, text), bytes, "{text}");
        }
    }

    #[test]
    fn every_setting_for_a_size_or_duration_takes_units() {
        let mut config = Config::default();
        for SettingReference { table, name, .. } in SettingReference::all() {
            let text = match name {
                _ if name.contains("bytes") => "1.5 MiB",
                _ if name.ends_with("_ms") => "1m 5s",
                _ => continue,
            };
            if table == "namespace" {
                config.add_namespace(&format!("a:{name}={text}")).unwrap();
            } else {
                config.set_from("--set", &format!("{table}.{name}"), text).unwrap();
            }
        }
    }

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
            ("max_pair_bytes=30s", "not a size"),
            ("max_pair_bytes=99999999TiB", "not a size"),
        ] {
            assert!(
                config.add_namespace(&format!("a:{setting}")).unwrap_err().contains(advice),
                "{setting}"
            );
        }
    }
}
