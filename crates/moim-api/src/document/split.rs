//! The behaviour of a namespace in a network split, which follows from several of its settings.

use moim_core::quorum::Level;
use serde::{Deserialize, Serialize};

use super::{Copies, Namespace};

/// The sides of a network split that can write a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "without comments on variants, the schema is a list of names")]
pub enum InSplit {
    BothSides,
    EachDataCentre,
    Majority,
    Linearizable,
}

impl InSplit {
    /// The behaviour at the namespace's default write level.
    pub fn of(policy: &Namespace) -> Self {
        let copies = policy.n.total();
        let spans_centres = matches!(&policy.n, Copies::Within(centres) if centres.len() > 1);
        let level = policy.w.parse().unwrap_or(Level::Quorum);
        if policy.is_consistent() {
            Self::Linearizable
        } else if level.is_local() && spans_centres {
            Self::EachDataCentre
        } else if policy.sloppy || level.resolve(copies) <= copies / 2 {
            Self::BothSides
        } else {
            Self::Majority
        }
    }

    /// A short name for a table.
    pub fn name(self) -> &'static str {
        match self {
            Self::BothSides => "both sides",
            Self::EachDataCentre => "each data centre",
            Self::Majority => "majority",
            Self::Linearizable => "linearizable",
        }
    }

    /// The end of a sentence that begins with "In a split,".
    pub fn explanation(self) -> &'static str {
        match self {
            Self::BothSides => {
                "both sides keep writing if they have enough servers, by default two. They merge later. A job or a lock can then be given out twice."
            }
            Self::EachDataCentre => {
                "each data centre keeps writing. They merge later. Two data centres can give out the same job or lock, even without a split."
            }
            Self::Majority => "a side without a majority of a key's copies rejects its writes.",
            Self::Linearizable => {
                "only the side with a majority of a key's copies serves it. No job or lock is given out twice."
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_copies_and_the_write_level_count_too() {
        for (n, w, sloppy, expected) in [
            (json!(3), "QUORUM", true, InSplit::BothSides),
            (json!(3), "QUORUM", false, InSplit::Majority),
            (json!(4), "TWO", false, InSplit::BothSides),
            (json!(1), "ONE", false, InSplit::Majority),
            (json!({"a": 3}), "LOCAL_QUORUM", false, InSplit::Majority),
            (json!({"a": 3, "b": 2}), "LOCAL_QUORUM", false, InSplit::EachDataCentre),
            (json!({"a": 3, "b": 2}), "QUORUM", false, InSplit::Majority),
        ] {
            let policy = json!({"name": "x", "n": n, "r": w, "w": w, "conflict": "lww",
                "mode": "available", "sloppy": sloppy, "max_pair_bytes": 1});
            assert_eq!(InSplit::of(&serde_json::from_value(policy).unwrap()), expected, "{n} {w}");
        }
    }
}
