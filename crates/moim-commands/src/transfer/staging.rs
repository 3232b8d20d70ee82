//! Builds a value under a [staging key](moim_core::hidden), so that the real key keeps its old value until the last part.
//!
//! The name of the staging key contains the value's token. Each part moves its deadline about an hour ahead, so an
//! abandoned value expires like any other key. The low bits of that deadline count the stored parts. The count therefore
//! changes in the same write as the elements.

use moim_core::hidden::staging_key;

use super::{Operation, Part, SUPERSEDED, Unfinished};
use crate::{Contents, Keys, Reply};

/// A staging key waits at least this long for its next part. Rounding adds up to 18 minutes.
const IDLE_MS: u64 = 60 * 60 * 1_000;

impl Operation {
    pub(super) fn stage(self, keys: &mut Keys, key: &[u8], part: Part) -> Result<Reply, Reply> {
        let staging = staging_key(key, part.token);
        keys.with_staging_limits((staging.len() - key.len()) as u64, |keys| {
            let stored = keys.staged_until(&staging)?.map(|ms| ms & Unfinished::PARTS_MAX);
            let contents = match stored {
                Some(parts) if parts != part.index => return Ok(Reply::count(parts)),
                Some(_) => keys.stored_collection(&staging)?,
                None => (part.index == 0).then(|| Contents::new(self.kind)),
            };
            let Some(contents) = contents.filter(|it| it.kind() == self.kind) else {
                return Ok(Reply::Integer(SUPERSEDED));
            };
            let parts = part.index + 1;
            if part.is_last {
                let expires_ms = self.final_deadline(keys);
                self.write(keys, &staging, contents, expires_ms)?;
                keys.publish_staged(&staging, key)?;
            } else {
                let rounded_ms =
                    (keys.now_ms() + IDLE_MS).next_multiple_of(Unfinished::PARTS_MAX + 1);
                self.write(keys, &staging, contents, rounded_ms + parts)?;
            }
            Ok(Reply::count(parts))
        })
    }
}
