//! The large collections that a program needs, and the limit on their memory.
//!
//! A step or a batch first shows its programs only stubs (see [`Held::Stub`](moim_commands::Held::Stub)). A program that
//! needs more is undone, and the step loads the collections that it has asked for. Their stubs give their sizes, so a
//! program whose collections do not fit into memory together is refused before they are loaded.
//!
//! A collection of which a program needs only the length does not count towards that limit. The step loads it first, the
//! cache remembers its length, and the step may then drop it.

use bytes::Bytes;
use moim_commands::program::StepLimit;
use moim_commands::{Keys, Refusal, Reply, Want};
use moim_core::maps::SlabMap;
use moim_core::object::paged::{Allowance, Pager};
use moim_protocol::mutations::{Mutation, PageMutation};
use moim_protocol::options::Options;

/// When a step loads a collection, it also loads its other stubs that take up to this much memory, in bytes. That saves a
/// round of reads for each of them.
pub const PREFETCHED_BYTES_MAX: u64 = 1 << 20;

/// A program runs again after each background removal, so its work grows with the square of their number. A program that
/// starts more than this many does all its removals within a turn.
const COMPUTATIONS_MAX: u32 = 4;

/// Returns the memory of the pages that count against new work. The pages of a finished removal must not make it fail.
pub(crate) fn used_page_bytes(pager: &Pager, options: &Options) -> u64 {
    pager.loaded_bytes().min(if pager.is_freeing() { options.cache_bytes } else { u64::MAX })
}

/// The stubs of which one program has needed more, in all its runs.
#[derive(Debug, Default)]
pub struct Wanted {
    stubs: SlabMap<Bytes, Want>,
    /// The memory of the pages that those runs have loaded.
    pub page_bytes: u64,
    /// How many of them had to wait for a page.
    pub deferrals: u32,
    /// The program need not run again until the pager has ended this many background computations.
    pub awaited_computations: usize,
    /// The number of runs that have started such a computation.
    computations: u32,
    /// The undeclared keys that those runs have found. A consistent batch keeps them here while the program waits.
    pub undeclared: Vec<Bytes>,
}

impl Wanted {
    pub fn is_empty(&self) -> bool {
        self.stubs.is_empty()
    }

    /// Returns the limit for the pages of the program's next run. The pages that running programs hold beyond the cache count
    /// against it, down to a minimum.
    pub fn allowance(&self, may_defer: bool, pager: &Pager, options: &Options) -> Allowance {
        if options.has_bug(Mutation::Pages(PageMutation::ProgramsUnlimited)) {
            return Allowance::blocking(u64::MAX);
        }
        let held_bytes =
            used_page_bytes(pager, options).saturating_sub(options.cache_bytes + self.page_bytes);
        let bytes_max =
            options.program_page_bytes().saturating_sub(held_bytes).max(options.page_bytes_min());
        let mut allowance = if may_defer {
            Allowance::deferring(bytes_max)
        } else {
            Allowance::blocking(bytes_max)
        };
        allowance.loaded_bytes = self.page_bytes;
        allowance
    }

    /// Lets the next run leave large removals to another thread, unless the program has too many of them.
    pub fn allow_background(&self, pages: Allowance) -> Allowance {
        if self.computations > COMPUTATIONS_MAX { pages } else { pages.with_background() }
    }

    /// Notes whether a run has started a computation. `before` is the pager's count from before that run.
    pub fn note_computations(&mut self, before: usize, pager: &Pager) {
        if pager.computations() > before {
            self.awaited_computations = pager.computations();
            self.computations += 1;
        }
    }

    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.stubs.keys()
    }

    pub fn add(&mut self, key: &Bytes, want: Want) {
        let noted = self.stubs.entry(key.clone()).or_insert(want);
        *noted = want.max(*noted);
    }

    /// Adds the stubs that the last run has asked for. Returns whether there are any.
    pub fn add_run(&mut self, keys: &Keys) -> bool {
        keys.wanted().iter().for_each(|(key, &want)| self.add(key, want));
        !keys.wanted().is_empty()
    }

    /// Returns the keys whose collections must be in memory together next. `bytes_of` returns the memory of a key's
    /// collection, and `room_bytes` is the limit for all of them. A single collection always fits.
    ///
    /// Returns `None` if the collections whose elements the program needs do not fit.
    pub fn next(
        &self,
        keys: &Keys,
        room_bytes: u64,
        bytes_of: impl Fn(&[u8]) -> u64,
    ) -> Option<Vec<Bytes>> {
        let with = |want| self.stubs.iter().filter(move |(_, it)| **it == want).map(|(key, _)| key);
        let fitting = |candidates: Vec<&Bytes>, room_bytes: u64| {
            let mut bytes = 0_u64;
            let fits = |(at, key): &(usize, &Bytes)| {
                bytes = bytes.saturating_add(bytes_of(key));
                *at == 0 || bytes <= room_bytes
            };
            let keys = candidates.into_iter().enumerate().take_while(fits);
            keys.map(|(_, key)| key.clone()).collect::<Vec<_>>()
        };
        let whole = fitting(with(Want::Elements).collect(), room_bytes);
        if whole.len() < with(Want::Elements).count() {
            return None;
        }
        // The collections that were counted last may still be in memory while the next ones are loaded.
        let uncounted = with(Want::Length).filter(|key| keys.lacks(key, Want::Length));
        let counted = fitting(uncounted.collect(), room_bytes / 2);
        Some(if counted.is_empty() { whole } else { counted })
    }
}

/// The refusal of a program whose collections do not fit into `limit_bytes` together.
pub fn too_large(limit_bytes: u64) -> Refusal {
    Refusal::Other(Reply::error(format!(
        "{} that one command, script or transaction uses may take {limit_bytes} bytes of memory \
         together, and these take more; nothing was changed. Use fewer of them at once, or raise node.memory_bytes on \
         all servers",
        StepLimit::Collections
    )))
}
