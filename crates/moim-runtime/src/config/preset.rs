//! The settings for the usual purposes of a namespace.

use std::cmp::Reverse;

use moim_core::ring::Copies;
use moim_core::sort::CompactSort as _;
use moim_protocol::namespace::Namespace;
use toml::{Table, Value};

use super::setting::Setting;

/// Replaces the key `preset` with the preset's settings. The other keys override them.
///
/// `model` is the N of namespace 0, which says which data centres hold copies. `known` is the
/// namespace's current policy, if it has one.
pub fn expand_preset(
    settings: &mut Table,
    model: &Copies,
    known: Option<&Namespace>,
) -> Result<(), String> {
    let Some(preset) = settings.remove("preset") else { return Ok(()) };
    let resets = known.map_or_default(resets);
    let all = resets.into_iter().chain(settings_of(&preset, model)?);
    let mut implied: Table = all.map(|(key, value)| (key.to_owned(), value)).collect();
    let mode = settings.get("mode").or_else(|| implied.get("mode"));
    if mode.and_then(Value::as_str) == Some("consistent") {
        implied.retain(|key, value| {
            !matches!(key, "r" | "w" | "sloppy") && value.as_str() != Some("lww")
        });
    }
    for (key, value) in implied {
        settings.entry(key).or_insert(value);
    }
    Ok(())
}

/// Returns the settings that undo an earlier preset, and those that not every preset allows.
fn resets(known: &Namespace) -> Vec<(&'static str, Value)> {
    let mut settings = vec![
        ("mode", "available".into()),
        ("conflict", "lww".into()),
        ("slots", "by-key".into()),
        ("when_full", "reject".into()),
        ("read_leases", false.into()),
        ("refresh_slack_percent", 0.into()),
    ];
    if known.is_cache() {
        settings.push(("max_bytes", 0.into()));
    }
    settings
}

fn settings_of(preset: &Value, model: &Copies) -> Result<Vec<(&'static str, Value)>, String> {
    let mut settings = match preset.as_str() {
        Some("sessions") => vec![("sloppy", true.into())],
        Some("cache") => vec![("when_full", "evict".into()), ("max_bytes", "1GiB".into())],
        Some("siblings") => {
            vec![("conflict", "siblings".into()), ("sloppy", true.into())]
        }
        Some("queue" | "locks") => {
            let n = voters(model).show();
            return Ok(vec![("mode", "consistent".into()), ("slots", "one".into()), ("n", n)]);
        }
        _ => {
            return Err(format!(
                "preset = {preset}: one of 'sessions', 'cache', 'queue', 'locks', 'siblings' is expected"
            ));
        }
    };
    let (n, level) = match model {
        Copies::Anywhere(n) => (Copies::Anywhere(3.max(*n)).show(), "QUORUM"),
        Copies::Within(centres) if centres.len() == 1 => (model.show(), "QUORUM"),
        Copies::Within(_) => (model.show(), "LOCAL_QUORUM"),
    };
    settings.extend([("n", n), ("r", level.into()), ("w", level.into())]);
    Ok(settings)
}

/// Returns an odd number of copies. Three copies go to as many data centres as possible, beginning with the largest.
fn voters(model: &Copies) -> Copies {
    let mut centres: Vec<_> = match model {
        Copies::Anywhere(n) => return Copies::Anywhere(if *n >= 5 { 5 } else { 3 }),
        Copies::Within(centres) => centres.iter().collect(),
    };
    centres.compact_sort_by_key(|(_, copies)| Reverse(**copies));
    let shares: &[u8] = match centres.len() {
        1 => &[3],
        2 => &[2, 1],
        _ => &[1, 1, 1],
    };
    Copies::Within(
        centres.into_iter().map(|(name, _)| name.clone()).zip(shares.iter().copied()).collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_and_locks_vote_across_the_data_centres() {
        for (model, voters, level) in [
            ("2", "3", "QUORUM"),
            ("a:4", "a:3", "QUORUM"),
            ("a:2,b:3", "a:1,b:2", "LOCAL_QUORUM"),
            ("a:1,b:3,c:3,d:2", "b:1,c:1,d:1", "LOCAL_QUORUM"),
        ] {
            let expand = |preset: &str| {
                let mut settings = Table::from_iter([("preset".to_owned(), preset.into())]);
                expand_preset(&mut settings, &model.parse().unwrap(), None).unwrap();
                settings
            };
            for settings in ["queue", "locks"].map(expand) {
                assert_eq!(settings["mode"].as_str(), Some("consistent"));
                assert_eq!(Copies::read(&settings["n"]).unwrap().to_string(), voters);
            }
            assert_eq!(expand("sessions")["w"].as_str(), Some(level));
        }
    }
}
