//! `HyperLogLog` commands. A sketch is a string with the same bytes as in Redis, so it can be copied in both directions.
//!
//! | module | contents |
//! |---|---|
//! | `estimate` | the hash of an element, and the cardinality that registers stand for |
//! | `sketch` | the header of the string, and the change from the sparse layout to the dense one |
//! | `sparse`, `dense` | the two layouts of the registers |

mod dense;
mod estimate;
mod sketch;
mod sparse;

use bytes::Bytes;
use moim_core::object::Merge;

use self::estimate::{Observation, REGISTERS, Registers};
use self::sketch::Sketch;
use crate::behaviour::{Events, Misses};
use crate::table::{Command, Function};
use crate::{Arguments, Keys, Reply};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "pfadd" -2 [WRITE DENYOOM FAST] (1 1 1 [RW insert]) HyperLogLog "2.8.9" pfadd, "Adds elements to a HyperLogLog.";
    "pfcount" -2 [READONLY] (1 -1 1 [RW access]) HyperLogLog "2.8.9" pfcount, "Estimates the number of distinct elements in the union of HyperLogLogs.";
    "pfmerge" -2 [WRITE DENYOOM] (1 -1 1 [RW access insert] [RO access]) HyperLogLog "2.8.9" pfmerge, "Merges HyperLogLogs into the first one.",
        events: Events::Changes("pfadd"), misses: Misses::Always;
};

/// The work of one pass over all registers, in nanoseconds.
const PASS_NS: u64 = 20_000;

/// The work of hashing a short element and reading its register, in nanoseconds.
const ELEMENT_NS: u64 = 20;

/// The sparse layout of a sketch does not describe each register exactly once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Corrupt;

impl From<Corrupt> for Reply {
    fn from(Corrupt: Corrupt) -> Self {
        Self::error("INVALIDOBJ Corrupted HLL object detected")
    }
}

fn read(keys: &mut Keys, key: &[u8]) -> Result<Option<Sketch<Bytes>>, Reply> {
    let foreign = || Reply::error("WRONGTYPE Key is not a valid HyperLogLog string value.");
    keys.string(key)?.map(|value| Sketch::parse(value).ok_or_else(foreign)).transpose()
}

/// A copy of the sketch that can be changed, or an empty sketch if there is none.
fn copy_or_empty(keys: &mut Keys, held: Option<&Sketch<Bytes>>) -> Result<Sketch<Vec<u8>>, Reply> {
    let Some(held) = held else { return Ok(Sketch::empty()) };
    keys.spend(held.len() as u64 / 4)?;
    Ok(held.copy())
}

/// Records observations in a sketch of either layout, and returns whether a register changed.
fn observe_all(
    keys: &mut Keys,
    sketch: &mut Sketch<Vec<u8>>,
    observations: impl Iterator<Item = Observation>,
) -> Result<bool, Reply> {
    let mut changed = false;
    for observation in observations {
        if !sketch.is_dense() {
            // The sparse layout is searched from its start, at about a nanosecond for each byte.
            keys.spend(sketch.len() as u64)?;
        }
        changed |= sketch.observe(observation)?;
    }
    Ok(changed)
}

fn store(keys: &mut Keys, key: &[u8], sketch: Sketch<Vec<u8>>) -> Result<(), Reply> {
    let mut bytes = sketch.into_bytes();
    sketch::invalidate_cache(&mut bytes);
    keys.grow(key, Merge::Sketch, |keys| keys.replace(key, bytes.into()))
}

fn pfadd(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let (key, elements) = (arguments.get(1), arguments.skip(2));
    keys.spend(elements.clone().map(|element| ELEMENT_NS + element.len() as u64 / 4).sum())?;
    let observations = elements.map(Observation::of);
    let changed = match read(keys, key)? {
        Some(held) if held.is_dense() => {
            let new: Vec<_> = observations.filter(|it| dense::is_new(held.body(), *it)).collect();
            // `Keys::edit` would have to copy a string that is still shared.
            drop(held);
            if !new.is_empty() {
                keys.grow(key, Merge::Sketch, |keys| {
                    keys.edit(key, 0, |bytes| sketch::observe_in_dense(bytes, &new))
                })?;
            }
            !new.is_empty()
        }
        held => {
            let mut sketch = copy_or_empty(keys, held.as_ref())?;
            let changed = observe_all(keys, &mut sketch, observations)? || held.is_none();
            if changed {
                store(keys, key, sketch)?;
            }
            changed
        }
    };
    Ok(Reply::count(changed))
}

/// The union of several sketches.
struct Union {
    registers: Box<Registers>,
    has_dense_source: bool,
}

impl Union {
    fn empty() -> Self {
        Self { registers: Box::new([0; REGISTERS]), has_dense_source: false }
    }

    /// Adds the sketches of these keys. A missing key counts as empty.
    fn add<'a>(
        &mut self,
        keys: &mut Keys,
        sources: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), Reply> {
        for key in sources {
            let Some(sketch) = read(keys, key)? else { continue };
            keys.spend(PASS_NS)?;
            sketch.merge_into(&mut self.registers)?;
            self.has_dense_source |= sketch.is_dense();
        }
        Ok(())
    }
}

/// Redis stores the result for a single key in that key's header. Moim does not, so that the command stays a read.
fn pfcount(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    if arguments.len() == 2 {
        let cached = read(keys, arguments.get(1))?.map_or(Some(0), |it| it.cached_cardinality());
        if let Some(cardinality) = cached {
            return Ok(Reply::Integer(cardinality));
        }
    }
    let mut union = Union::empty();
    union.add(keys, arguments.skip(1))?;
    keys.spend(PASS_NS)?;
    Ok(Reply::Integer(estimate::cardinality(&union.registers)))
}

fn pfmerge(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let (key, mut union) = (arguments.get(1), Union::empty());
    union.add(keys, std::iter::once(key))?;
    let before = union.registers.clone();
    union.add(keys, arguments.skip(2))?;
    keys.spend(2 * PASS_NS)?;
    let held = read(keys, key)?;
    let mut sketch = copy_or_empty(keys, held.as_ref())?;
    if union.has_dense_source {
        sketch.make_dense()?;
    }
    // The sparse bytes depend on the order of the changes. Redis goes from the first register to the last.
    let raised = (0..REGISTERS).filter(|index| union.registers[*index] > before[*index]);
    let observations = raised.map(|index| Observation { index, rank: union.registers[index] });
    observe_all(keys, &mut sketch, observations)?;
    store(keys, key, sketch)?;
    Ok(Reply::OK)
}

#[cfg(test)]
mod tests;
