//! The settings for the usual purposes of a namespace.

use std::cmp::Reverse;

use moim_api::document::Copies;
use serde_json::{Map, Value, json};

/// The purpose of a new namespace.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(super) enum Preset {
    /// In a split, each side with at least two servers keeps writing, and the last write wins.
    Sessions,
    /// Evicts old keys above 1 GiB, or above `max_bytes`.
    Cache,
    /// No job is given out twice. A script may use any keys.
    Queue,
    /// No lock is granted twice.
    Locks,
    /// In a split, each side with at least two servers keeps writing, and a client merges their values.
    Carts,
}

impl Preset {
    /// Returns the settings. `model` says which data centres hold copies.
    pub(super) fn settings(self, model: &Copies) -> Map<String, Value> {
        let mut settings = match self {
            Self::Sessions => vec![("sloppy", json!(true))],
            Self::Cache => vec![("when_full", json!("evict")), ("max_bytes", json!("1GiB"))],
            Self::Queue | Self::Locks => vec![("slots", json!("one"))],
            Self::Carts => vec![("conflict", json!("siblings")), ("sloppy", json!(true))],
        };
        if matches!(self, Self::Queue | Self::Locks) {
            settings.extend([("mode", json!("consistent")), ("n", json!(voters(model)))]);
        } else {
            let (n, level) = match model {
                Copies::Anywhere(n) => (json!(3.max(*n)), "QUORUM"),
                Copies::Within(centres) if centres.len() == 1 => (json!(model), "QUORUM"),
                Copies::Within(_) => (json!(model), "LOCAL_QUORUM"),
            };
            settings.extend([("n", n), ("r", json!(level)), ("w", json!(level))]);
        }
        settings.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
    }
}

/// Returns an odd number of copies. Three copies go to as many data centres as possible, beginning with the largest.
fn voters(model: &Copies) -> Copies {
    let mut centres: Vec<_> = match model {
        Copies::Anywhere(n) => return Copies::Anywhere(if *n >= 5 { 5 } else { 3 }),
        Copies::Within(centres) => centres.iter().collect(),
    };
    centres.sort_by_key(|(_, copies)| Reverse(**copies));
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
            (json!(2), json!(3), "QUORUM"),
            (json!({"a": 4}), json!({"a": 3}), "QUORUM"),
            (json!({"a": 2, "b": 3}), json!({"a": 1, "b": 2}), "LOCAL_QUORUM"),
            (
                json!({"a": 1, "b": 3, "c": 3, "d": 2}),
                json!({"b": 1, "c": 1, "d": 1}),
                "LOCAL_QUORUM",
            ),
        ] {
            let model = serde_json::from_value(model).unwrap();
            for settings in [Preset::Queue, Preset::Locks].map(|it| it.settings(&model)) {
                assert!(
                    settings["mode"] == "consistent" && settings["n"] == voters,
                    "{settings:?}"
                );
            }
            assert_eq!(Preset::Sessions.settings(&model)["w"], level);
        }
    }
}
