//! The limits on the keys and elements of one program. They follow the memory budget.

use super::Keys;
use crate::Reply;
use crate::program::{Code, StepLimit};

/// The most keys that one program may use with any memory budget.
const KEYS_MAX: usize = 1 << 19;

/// The limit on keys with a small budget. It is also the limit of a program that travels to a leader as a whole.
pub const SMALL_KEYS_MAX: usize = 1 << 16;

/// The most elements that one program may write with any budget. Its leader serves no other request meanwhile.
const ELEMENTS_MAX: u64 = 1 << 19;

/// The limit on elements with a small budget.
const SMALL_ELEMENTS_MAX: u64 = 1 << 17;

/// The memory that a step needs for a key and for an element, apart from their bytes.
const KEY_BYTES: u64 = 2_048;
const ELEMENT_BYTES: u64 = 1_024;

/// A program may do this much more work for each of its arguments, in nanoseconds. That is enough to store them.
const ARGUMENT_NS: u64 = 2_000;

/// The most keys that one program may use, and the most elements that it may write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SizeLimits {
    /// The limit on keys.
    pub keys: usize,
    /// The limit on elements.
    pub elements: u64,
}

/// A run without a program has no limits. It may deliver the writes of a step that has committed on a larger node.
impl Default for SizeLimits {
    fn default() -> Self {
        Self { keys: usize::MAX, elements: u64::MAX }
    }
}

impl SizeLimits {
    /// The limits with a small budget.
    pub const SMALL: Self = Self { keys: SMALL_KEYS_MAX, elements: SMALL_ELEMENTS_MAX };

    /// The limits of a step that may take this much memory.
    pub fn of_memory(bytes: u64) -> Self {
        let keys = usize::try_from(bytes / KEY_BYTES).unwrap_or(KEYS_MAX);
        Self {
            keys: keys.clamp(SMALL_KEYS_MAX, KEYS_MAX),
            elements: (bytes / ELEMENT_BYTES).clamp(SMALL_ELEMENTS_MAX, ELEMENTS_MAX),
        }
    }

    /// The same limits for a program that runs in one step of its leader.
    #[must_use]
    pub fn in_one_step(self) -> Self {
        Self { keys: SMALL_KEYS_MAX, ..self }
    }

    /// Returns the error for a program with too many keys.
    #[inline]
    pub fn check_keys(self, keys: usize) -> Result<(), Reply> {
        if keys <= self.keys { Ok(()) } else { Err(self.too_many_keys()) }
    }

    #[cold]
    fn too_many_keys(self) -> Reply {
        Reply::error(format!(
            "{} {} keys, and this one uses more; nothing was changed. {}",
            StepLimit::Keys,
            self.keys,
            remedy((SMALL_KEYS_MAX + 1..KEYS_MAX).contains(&self.keys))
        ))
    }

    /// Returns the error for a program that writes too many elements.
    pub fn check_elements(self, elements: u64) -> Result<(), Reply> {
        if elements <= self.elements {
            return Ok(());
        }
        Err(Reply::error(format!(
            "{} {} elements, and this one writes more; nothing was changed. {}. RENAME and COPY have no limit \
             outside scripts and transactions",
            StepLimit::WrittenElements,
            self.elements,
            remedy(self.elements < ELEMENTS_MAX)
        )))
    }
}

fn remedy(follows_memory: bool) -> String {
    let memory = if follows_memory { ", or raise node.memory_bytes on all servers" } else { "" };
    format!("Send smaller commands in a pipeline without MULTI{memory}")
}

impl Keys {
    /// Sets the limits for the run of a program.
    pub(crate) fn limit_run(&mut self, code: &Code) {
        let limits = &mut self.run.limits;
        *limits = self.rules.limits;
        // The router copies a larger collection in parts, which delays no other request.
        if code.is_copy() {
            limits.elements = SMALL_ELEMENTS_MAX;
        }
        let arguments: u64 = code.commands.iter().map(|it| it.borrow().len() as u64).sum();
        self.run.extra_work_ns = ARGUMENT_NS * arguments.min(limits.elements.saturating_mul(2));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_follow_the_memory_within_their_bounds() {
        assert_eq!(SizeLimits::of_memory(32 << 20), SizeLimits::SMALL);
        let half = SizeLimits::of_memory(256 << 20);
        assert_eq!((half.keys, half.elements), (131_072, 262_144));
        assert_eq!(SizeLimits::of_memory(1 << 30), SizeLimits::of_memory(1 << 40));
        assert!(half.check_keys(131_072).is_ok() && half.check_elements(262_144).is_ok());
        let error = half.check_keys(131_073).unwrap_err();
        let text = String::from_utf8_lossy(error.error_text().unwrap());
        assert!(text.contains("131072 keys") && text.contains("node.memory_bytes"), "{text}");
    }
}
