//! The guard against regressions: a load may not cost much more than its recorded counts.
//!
//! `recorded.csv` has those counts. It is independent of the aims.

use std::collections::BTreeMap;

use anyhow::{Context, Result};

use crate::counts::{COUNTS, Count, Counts, rounded};
use crate::loads::LOADS;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/recorded.csv");

/// The rounding error of a small recorded count.
const ROUNDING: f64 = 0.005;

/// The recorded counts, by the name of their load.
pub(crate) struct Recorded(BTreeMap<String, Counts>);

/// How far a count may exceed its record. Allocations and instructions also depend on the compiler and its settings.
fn tolerance(count: Count) -> f64 {
    match count {
        Count::Allocations
        | Count::DebugAllocations
        | Count::Instructions
        | Count::PageInstructions => 0.1,
        _ => 0.03,
    }
}

impl Recorded {
    pub(crate) fn read() -> Result<Self> {
        let text = std::fs::read_to_string(PATH).with_context(|| format!("cannot read {PATH}"))?;
        let mut rows = text.lines().map(|line| line.split(','));
        let columns: Vec<_> = rows.next().into_iter().flatten().skip(1).map(Count::named).collect();
        let mut loads = BTreeMap::new();
        for mut row in rows {
            let name = row.next().unwrap_or_default();
            let cells = columns.iter().zip(row).filter(|(_, cell)| !cell.is_empty());
            let counts = cells.map(|(count, cell)| Some(((*count)?, cell.parse().ok()?)));
            let counts = counts.collect::<Option<_>>();
            let counts = counts.with_context(|| format!("{PATH}: the row {name} is invalid"))?;
            loads.insert(name.to_owned(), counts);
        }
        Ok(Self(loads))
    }

    fn write(&self) -> Result<()> {
        let mut lines = vec![format!("load,{}", COUNTS.map(|(_, name)| name).join(","))];
        for load in LOADS {
            let Some(counts) = self.0.get(load.name) else { continue };
            let cells = COUNTS.map(|(count, _)| counts.get(&count).copied().map(rounded));
            lines.push(format!("{},{}", load.name, cells.map(Option::unwrap_or_default).join(",")));
        }
        std::fs::write(PATH, lines.join("\n") + "\n")
            .with_context(|| format!("cannot write {PATH}"))
    }

    /// Replaces the records of these counts, and keeps the load's other records.
    pub(crate) fn update(&mut self, load: &str, counts: Counts) -> Result<()> {
        self.0.entry(load.to_owned()).or_default().extend(counts);
        self.write()
    }

    pub(crate) fn get(&self, load: &str, count: Count) -> Option<f64> {
        self.0.get(load)?.get(&count).copied()
    }

    /// Describes each count that has risen too far, or has no record.
    pub(crate) fn regressions(&self, load: &str, counts: &Counts) -> Vec<String> {
        if !self.0.contains_key(load) {
            return vec![format!("{load}: no counts are recorded; add ARGS=--record")];
        }
        let describe = |(&count, &value): (&Count, &f64)| {
            let problem = match self.get(load, count) {
                Some(old) if value <= old * (1.0 + tolerance(count)) + ROUNDING => return None,
                Some(old) => format!("rose from {} to {}", rounded(old), rounded(value)),
                None => "has no record".to_owned(),
            };
            Some(format!("{load}: the count of {} {problem}", count.name()))
        };
        counts.iter().filter_map(describe).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counts::ALLOCATIONS;

    /// A larger fill takes too long in a debug build.
    const ELEMENTS_MAX: u64 = 10_000;

    #[test]
    fn no_load_costs_more_than_its_record() {
        let mut recorded = Recorded::read().unwrap();
        let mut regressions = Vec::new();
        for load in LOADS.iter().filter(|load| load.elements <= ELEMENTS_MAX) {
            let counts = crate::run::run(load, |_| Ok(())).context(load.name).unwrap();
            assert!(counts[&ALLOCATIONS] > 0.0, "the allocator does not count");
            if std::env::var_os("MOIM_RECORD").is_some() {
                recorded.update(load.name, counts.clone()).unwrap();
            }
            regressions.extend(recorded.regressions(load.name, &counts));
        }
        assert!(regressions.is_empty(), "see docs/internals/budgets.md: {regressions:#?}");
    }

    #[test]
    fn a_rise_and_a_missing_record_are_regressions() {
        let counts = |syncs| Counts::from([(Count::Syncs, syncs)]);
        let recorded = Recorded(BTreeMap::from([("set".to_owned(), counts(3.0))]));
        assert!(recorded.regressions("set", &counts(3.0)).is_empty());
        assert_eq!(
            recorded.regressions("set", &counts(3.2)),
            ["set: the count of syncs rose from 3 to 3.2"]
        );
        assert_eq!(recorded.regressions("get", &counts(0.0)).len(), 1);
    }
}
