//! `BITOP`: combines strings bit by bit.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_core::object::{Bitmap, BlockWrite};

use crate::bits::BYTES_PER_NS;
use crate::keys::{Bits, WRITTEN_BYTES_MAX};
use crate::work::Work;
use crate::{Arguments, Expiry, Keys, Reply, syntax_error};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    And,
    Or,
    Xor,
    Not,
    /// The bits of the first source that no other source has.
    OnlyFirst,
    /// The bits of the other sources that the first source lacks.
    OnlyOthers,
    /// The bits of the first source that another source has too.
    FirstAndOthers,
    /// The bits that exactly one source has.
    One,
}

impl Operator {
    fn parse(arguments: Arguments<'_>) -> Result<Self, Reply> {
        let names = [
            ("AND", Self::And),
            ("OR", Self::Or),
            ("XOR", Self::Xor),
            ("NOT", Self::Not),
            ("DIFF", Self::OnlyFirst),
            ("DIFF1", Self::OnlyOthers),
            ("ANDOR", Self::FirstAndOthers),
            ("ONE", Self::One),
        ];
        let (name, operator) =
            names.into_iter().find(|(name, _)| arguments.is(1, name)).ok_or_else(syntax_error)?;
        let needed = match operator {
            Self::Not if arguments.len() != 4 => "a single source key",
            Self::OnlyFirst | Self::OnlyOthers | Self::FirstAndOthers if arguments.len() == 4 => {
                "at least two source keys"
            }
            _ => return Ok(operator),
        };
        Err(Reply::error(format!("ERR BITOP {name} must be called with {needed}.")))
    }

    /// Combines the sources into `length` bytes. A shorter source counts as followed by zeros.
    fn apply(self, sources: &[Bytes], length: usize) -> Vec<u8> {
        let (first, others) = sources.split_at(1);
        let union = |sources| fold(vec![0; length], sources, |a, b| a | b);
        match self {
            Self::And => intersect(vec![0xff; length], sources),
            Self::Or => union(sources),
            Self::Xor => fold(vec![0; length], sources, |a, b| a ^ b),
            Self::Not => fold(vec![0xff; length], sources, |a, b| a ^ b),
            Self::OnlyFirst => fold(union(first), others, |a, b| a & !b),
            Self::OnlyOthers => fold(union(others), first, |a, b| a & !b),
            Self::FirstAndOthers => intersect(union(others), first),
            Self::One => {
                let (mut once, mut seen) = (vec![0_u8; length], vec![0_u8; length]);
                for source in sources {
                    for ((once, seen), byte) in once.iter_mut().zip(&mut seen).zip(source) {
                        (*once, *seen) = ((*once & !byte) | (byte & !*seen), *seen | byte);
                    }
                }
                once
            }
        }
    }
}

/// Combines each source with the bytes of the result that it covers.
fn fold(mut result: Vec<u8>, sources: &[Bytes], combine: impl Fn(u8, u8) -> u8) -> Vec<u8> {
    for source in sources {
        result.iter_mut().zip(source).for_each(|(byte, other)| *byte = combine(*byte, *other));
    }
    result
}

fn intersect(mut result: Vec<u8>, sources: &[Bytes]) -> Vec<u8> {
    result[sources.iter().map(Bytes::len).min().unwrap_or(0)..].fill(0);
    fold(result, sources, |a, b| a & b)
}

pub(crate) fn bitop(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let (operator, destination) = (Operator::parse(arguments)?, arguments.get(2));
    let sources = arguments.skip(3).map(|key| keys.bits(key).map(Option::unwrap_or_default));
    let sources = sources.collect::<Result<Vec<_>, _>>()?;
    let length = sources.iter().map(Bits::len).max().unwrap_or(0);
    if length == 0 {
        keys.delete(destination)?;
        return Ok(Reply::Integer(0));
    }
    if keys.uses_blocks(destination, length) {
        let result = combine_blocks(keys, operator, &sources, length)?;
        keys.store(destination, result.into_contents(), Expiry::Default)?;
        return Ok(Reply::count(length));
    }
    let sources = sources.iter().map(|source| keys.read_part(source, 0..source.len()));
    let sources = sources.collect::<Result<Vec<_>, _>>()?;
    let touched = |source: &Bytes| match operator {
        Operator::And => length as u64,
        _ => source.len() as u64,
    };
    keys.spend(sources.iter().map(touched).sum::<u64>() / BYTES_PER_NS)?;
    keys.set(destination, operator.apply(&sources, length).into(), Expiry::Default)?;
    Ok(Reply::count(length))
}

/// Computes only the blocks in which the result can have a set bit.
fn combine_blocks(
    keys: &mut Keys,
    operator: Operator,
    sources: &[Bits],
    length: usize,
) -> Result<Bitmap, Reply> {
    let all = sources.iter().map(Bits::indexes);
    let candidates: Vec<Box<dyn ExactSizeIterator<Item = usize>>> = match operator {
        Operator::Not => vec![Box::new(0..length.div_ceil(Bitmap::BLOCK_BYTES))],
        Operator::And => all.min_by_key(ExactSizeIterator::len).into_iter().collect(),
        Operator::OnlyFirst | Operator::FirstAndOthers => all.take(1).collect(),
        Operator::OnlyOthers => all.skip(1).collect(),
        Operator::Or | Operator::Xor | Operator::One => all.collect(),
    };
    let mut indexes = BTreeSet::new();
    for more in candidates {
        check_blocks(keys, more.len())?;
        Work::Lookup.charge(keys, more.len())?;
        indexes.extend(more);
        check_blocks(keys, indexes.len())?;
    }
    keys.spend((indexes.len() * Bitmap::BLOCK_BYTES) as u64 * sources.len() as u64 / BYTES_PER_NS)?;
    let mut result = Bitmap::default();
    for index in indexes {
        let (offset, blocks): (_, Vec<_>) = (
            index * Bitmap::BLOCK_BYTES,
            sources.iter().map(|source| source.block(index)).collect(),
        );
        let block = operator.apply(&blocks, Bitmap::BLOCK_BYTES.min(length - offset));
        result.write(offset, &block, BlockWrite::Replaces);
    }
    result.pad(length);
    Ok(result)
}

fn check_blocks(keys: &mut Keys, blocks: usize) -> Result<(), Reply> {
    if (blocks * Bitmap::BLOCK_BYTES) as u64 <= WRITTEN_BYTES_MAX {
        return Ok(());
    }
    Err(keys.refuse_with(format!(
        "TOOLARGE BITOP may compute {WRITTEN_BYTES_MAX} bytes, apart from long runs of zeros, and this one needs more; \
         nothing was changed. Divide each bitmap into several keys"
    )))
}
