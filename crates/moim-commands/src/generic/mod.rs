//! Commands that work on a key of any type: deleting, renaming, copying, dumping and describing it.

use crate::behaviour::{Events, Lock, Misses};
use crate::encoding::{self, Thresholds};
use crate::keys::Bits;
use crate::payload::{self, DumpError};
use crate::table::{Command, Function};
use crate::work::Work;
use crate::{Arguments, Expiry, KeyType, Keys, Kind, Reply, syntax_error};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "del" -2 [WRITE PER_KEY] (1 -1 1 [RM delete]) {MULTI_SHARD AGG_SUM} Generic "1.0.0" del, "Deletes keys.",
        events: Events::Deletes, lock: Lock::Deletes;
    "unlink" -2 [WRITE FAST PER_KEY] (1 -1 1 [RM delete]) {MULTI_SHARD AGG_SUM} Generic "4.0.0" del, "Deletes keys.",
        events: Events::Deletes, lock: Lock::Deletes;
    "exists" -2 [READONLY FAST PER_KEY] (1 -1 1 [RO]) {MULTI_SHARD AGG_SUM} Generic "1.0.0" exists, "Counts how many of the keys exist.",
        peeks: true;
    "touch" -2 [READONLY FAST PER_KEY] (1 -1 1 [RO]) {MULTI_SHARD AGG_SUM} Generic "3.2.1" exists, "Counts how many of the keys exist.";
    "type" 2 [READONLY FAST] (1 1 1 [RO]) Generic "1.0.0" kind, "Returns the type of a value.",
        peeks: true;
    "rename" 3 [WRITE] (1 2 1 [RW access delete] [OW update]) Generic "1.0.0" rename, "Renames a key.",
        events: Events::Renames;
    "renamenx" 3 [WRITE FAST] (1 2 1 [RW access delete] [OW insert]) Generic "1.0.0" renamenx, "Renames a key unless the new name exists.",
        events: Events::Renames, lock: Lock::Acquires;
    "copy" -3 [WRITE DENYOOM] (1 2 1 [RO access] [OW update]) Generic "6.2.0" copy, "Copies a value to another key.",
        events: Events::Recreates("copy_to"), misses: Misses::FirstKey;
    "dump" 2 [READONLY] (1 1 1 [RO access]) {VARIES} Generic "2.6.0" dump, "Returns a value in the format that RESTORE takes.";
    "restore" -4 [WRITE DENYOOM DANGEROUS] (1 1 1 [OW update]) Generic "2.6.0" restore, "Sets a value from the output of DUMP.",
        events: Events::Recreates("restore");
    "object|encoding" 3 [READONLY] (2 2 1 [RO]) {VARIES} Generic "2.2.3" encoding, "Returns the encoding that Redis would use for the value.",
        misses: Misses::Never, peeks: true;
    "object|refcount" 3 [READONLY] (2 2 1 [RO]) {VARIES} Generic "2.2.3" refcount, "Returns 1: values are not shared.",
        misses: Misses::Never, peeks: true;
    "memory|usage" -3 [READONLY] (2 2 1 [RO]) Server "4.0.0" memory_usage, "Estimates the bytes that one replica stores for a key.",
        misses: Misses::Never, peeks: true;
};

/// Bytes that a replica stores beside key and value: the object's header and the prefix of the stored key.
const OVERHEAD_BYTES: u64 = 64;

/// The longest value that `RESTORE` unpacks. It is above every pair limit, so that the error can name that limit.
const RESTORED_BYTES_MAX: usize = 17 << 20;

type Answer = Result<Reply, Reply>;

fn del(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let deleted = arguments.skip(1).map(|key| keys.delete(key).map(i64::from));
    deleted.sum::<Result<_, _>>().map(Reply::Integer)
}

fn exists(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let found = arguments.skip(1).map(|key| keys.exists(key).map(i64::from));
    found.sum::<Result<_, _>>().map(Reply::Integer)
}

fn kind(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    Ok(Reply::Simple(keys.kind(arguments.get(1))?.map_or("none", KeyType::name).into()))
}

fn rename(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    rename_key(keys, arguments, true).map(|_| Reply::OK)
}

fn renamenx(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    rename_key(keys, arguments, false).map(Reply::count)
}

fn rename_key(keys: &mut Keys, arguments: Arguments<'_>, replace: bool) -> Result<bool, Reply> {
    let (source, target) = (arguments.get(1), arguments.get(2));
    if !keys.exists(source)? {
        return Err(Reply::error("ERR no such key"));
    }
    let is_renamed = source != target && can_copy(keys, source, target, replace)?;
    if is_renamed {
        keys.rename(source, target)?;
    }
    Ok(is_renamed)
}

fn copy(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    for at in 3..arguments.len() {
        if arguments.is(at, "DB") && at + 1 < arguments.len() {
            return Err(keys.refuse_with(
                "ERR COPY with DB is not allowed from script; nothing was changed. Send it as a command of its own",
            ));
        } else if !arguments.is(at, "REPLACE") {
            return Err(syntax_error());
        }
    }
    let (source, target) = (arguments.get(1), arguments.get(2));
    if source == target {
        return Err(Reply::error("ERR source and destination objects are the same"));
    }
    Ok(Reply::count(
        can_copy(keys, source, target, arguments.len() > 3)? && keys.copy(source, target)?,
    ))
}

fn can_copy(keys: &mut Keys, source: &[u8], target: &[u8], replace: bool) -> Result<bool, Reply> {
    Ok(keys.expires_ms(source)?.is_some() && (replace || !keys.exists(target)?))
}

fn dump(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let Some(content) = keys.content(arguments.get(1))? else { return Ok(Reply::Null) };
    keys.spend(3 * content.bytes() as u64)?;
    Ok(Reply::Bulk(payload::encode(&content)))
}

/// `RESTORE key ttl dump [REPLACE] [ABSTTL] [IDLETIME seconds | FREQ frequency]`. The last two options tell Redis what to
/// evict. Moim checks them and ignores them.
fn restore(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (mut replace, mut absolute, mut idle, mut frequency) = (false, false, false, false);
    let mut at = 4;
    while at < arguments.len() {
        let has_value = at + 1 < arguments.len();
        if arguments.is(at, "REPLACE") {
            replace = true;
        } else if arguments.is(at, "ABSTTL") {
            absolute = true;
        } else if arguments.is(at, "IDLETIME") && has_value && !frequency {
            (at, idle) = (at + 1, true);
            if arguments.integer(at)? < 0 {
                return Err(Reply::error("ERR Invalid IDLETIME value, must be >= 0"));
            }
        } else if arguments.is(at, "FREQ") && has_value && !idle {
            (at, frequency) = (at + 1, true);
            if u8::try_from(arguments.integer(at)?).is_err() {
                return Err(Reply::error("ERR Invalid FREQ value, must be >= 0 and <= 255"));
            }
        } else {
            return Err(syntax_error());
        }
        at += 1;
    }
    if !replace && keys.exists(arguments.get(1))? {
        return Err(Reply::error("BUSYKEY Target key name already exists."));
    }
    let expiry = match u64::try_from(arguments.integer(2)?) {
        Err(_negative) => return Err(Reply::error("ERR Invalid TTL value, must be >= 0")),
        Ok(0) => Expiry::Never,
        Ok(at_ms) if absolute => Expiry::At(at_ms),
        Ok(ttl_ms) => Expiry::At(keys.now_ms().saturating_add(ttl_ms)),
    };
    let decoded = payload::decode(arguments.get(3), RESTORED_BYTES_MAX);
    keys.spend(decoded.work_ns)?;
    let content = decoded.content.map_err(bad_dump)?;
    if matches!(expiry, Expiry::At(at_ms) if at_ms <= keys.now_ms()) {
        // Unlike `SET`, this is no change for `WATCH` if the key was missing.
        keys.delete(arguments.get(1))?;
    } else {
        keys.set_content(arguments.get(1), content, expiry)?;
    }
    Ok(Reply::OK)
}

fn bad_dump(error: DumpError) -> Reply {
    match error {
        DumpError::Checksum => Reply::error("ERR DUMP payload version or checksum are wrong"),
        DumpError::Content => Reply::error("ERR Bad data format"),
        DumpError::Type => Reply::error(
            "ERR Bad data format: only strings, hashes, lists, sets, sorted sets and streams can be restored",
        ),
        DumpError::TooLong => Reply::error(format!(
            "ERR Bad data format: the value unpacks to more than {RESTORED_BYTES_MAX} bytes, which exceeds every pair \
             limit. Split it over several keys"
        )),
    }
}

fn encoding(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let key = arguments.get(2);
    if keys.kind(key)? == Some(KeyType::String) {
        return Ok(Reply::word(match keys.bits(key)?.unwrap_or_default() {
            Bits::Whole(string) => encoding::of_string(&string),
            Bits::Blocks(_) => encoding::of_large(Kind::Bitmap),
        }));
    }
    let Some(contents) = keys.collection(key)? else { return Ok(Reply::Null) };
    let thresholds = Thresholds::default();
    Work::Visit.charge(keys, contents.len().min(thresholds.hash_entries))?;
    Ok(Reply::word(thresholds.encoding(&contents)))
}

fn refcount(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    Ok(if keys.exists(arguments.get(2))? { Reply::Integer(1) } else { Reply::Null })
}

fn memory_usage(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    for at in (3..arguments.len()).step_by(2) {
        if !arguments.is(at, "SAMPLES")
            || at + 1 == arguments.len()
            || arguments.integer(at + 1)? < 0
        {
            return Err(syntax_error());
        }
    }
    let key = arguments.get(2);
    let bytes = match keys.kind(key)? {
        Some(KeyType::String) => keys.bits(key)?.map(|bits| match bits {
            Bits::Whole(string) => string.len() as u64,
            Bits::Blocks(bitmap) => bitmap.into_contents().bytes(),
        }),
        Some(KeyType::Collection(_)) | None => keys.collection(key)?.map(|it| it.bytes()),
    };
    Ok(bytes.map_or(Reply::Null, |bytes| Reply::count(key.len() as u64 + bytes + OVERHEAD_BYTES)))
}

#[cfg(test)]
mod tests;
