//! Expiry: how a namespace turns a requested expiry into a deadline, and the commands that read and change deadlines.

use crate::behaviour::Events;
use crate::events::Class;
use crate::table::{Command, Function};
use crate::{Arguments, Keys, Reply, error_ending};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "expire" -3 [WRITE FAST] (1 1 1 [RW update]) Generic "1.0.0" expire, "Sets an expiry in seconds from now.",
        events: Events::Stores(Class::Generic, "expire");
    "pexpire" -3 [WRITE FAST] (1 1 1 [RW update]) Generic "2.6.0" expire, "Sets an expiry in milliseconds from now.",
        events: Events::Stores(Class::Generic, "expire");
    "expireat" -3 [WRITE FAST] (1 1 1 [RW update]) Generic "1.2.0" expire, "Sets an expiry as a Unix time in seconds.",
        events: Events::Stores(Class::Generic, "expire");
    "pexpireat" -3 [WRITE FAST] (1 1 1 [RW update]) Generic "2.6.0" expire, "Sets an expiry as a Unix time in milliseconds.",
        events: Events::Stores(Class::Generic, "expire");
    "ttl" 2 [READONLY FAST] (1 1 1 [RO access]) {VARIES} Generic "1.0.0" ttl, "Returns the seconds until a key expires.",
        peeks: true;
    "pttl" 2 [READONLY FAST] (1 1 1 [RO access]) {VARIES} Generic "2.6.0" pttl, "Returns the milliseconds until a key expires.",
        peeks: true;
    "expiretime" 2 [READONLY FAST] (1 1 1 [RO access]) Generic "7.0.0" expiretime, "Returns the Unix time in seconds at which a key expires.",
        peeks: true;
    "pexpiretime" 2 [READONLY FAST] (1 1 1 [RO access]) Generic "7.0.0" pexpiretime, "Returns the Unix time in milliseconds at which a key expires.",
        peeks: true;
    "persist" 2 [WRITE FAST] (1 1 1 [RW update]) Generic "2.2.0" persist, "Removes the expiry of a key.",
        events: Events::Stores(Class::Generic, "persist");
};

/// The latest deadline that Redis accepts for a field of a hash, in Unix milliseconds.
const FIELD_DEADLINE_MS_MAX: u64 = (1 << 46) - 1;

/// When a written value expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// After the namespace's default TTL, or never if it has none.
    Default,
    /// Never, unless the namespace has a maximum TTL.
    Never,
    /// At this Unix millisecond. A time in the past deletes the key.
    At(u64),
}

impl Expiry {
    /// The expiry of a value with this deadline, where 0 means never.
    pub fn of_deadline(expires_ms: u64) -> Self {
        if expires_ms == 0 { Self::Never } else { Self::At(expires_ms) }
    }

    /// The expiry at a Unix millisecond that may be negative.
    fn at(moment_ms: i64) -> Self {
        Self::At(u64::try_from(moment_ms).unwrap_or(0).max(1))
    }
}

/// How long the values of a namespace live, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TtlPolicy {
    /// The TTL of a value that is written without one; 0 for none.
    pub default_ms: u64,
    /// The longest TTL; 0 for no limit.
    pub max_ms: u64,
}

impl TtlPolicy {
    /// The deadline in Unix milliseconds of a value that is written now; 0 for never.
    pub fn deadline(self, expiry: Expiry, now_ms: u64) -> u64 {
        let wanted = match expiry {
            Expiry::Never => 0,
            Expiry::Default if self.default_ms == 0 => 0,
            Expiry::Default => now_ms.saturating_add(self.default_ms),
            Expiry::At(at_ms) => at_ms.max(1),
        };
        match now_ms.saturating_add(self.max_ms) {
            _ if self.max_ms == 0 => wanted,
            latest if wanted == 0 => latest,
            latest => wanted.min(latest),
        }
    }
}

/// How a command gives a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unit {
    millis: bool,
    absolute: bool,
}

impl Unit {
    /// Seconds from now.
    pub const SECONDS: Self = Self { millis: false, absolute: false };
    /// Milliseconds from now.
    pub const MILLISECONDS: Self = Self { millis: true, absolute: false };
    const UNIX_SECONDS: Self = Self { millis: false, absolute: true };
    const UNIX_MILLISECONDS: Self = Self { millis: true, absolute: true };

    pub(crate) fn of_option(word: &[u8]) -> Option<Self> {
        Self::named(word, ["EX", "PX", "EXAT", "PXAT"])
    }

    pub(crate) fn named(word: &[u8], names: [&str; 4]) -> Option<Self> {
        let units =
            [Self::SECONDS, Self::MILLISECONDS, Self::UNIX_SECONDS, Self::UNIX_MILLISECONDS];
        let at = names.iter().position(|name| word.eq_ignore_ascii_case(name.as_bytes()))?;
        Some(units[at])
    }

    /// The deadline of a hash's field that an argument gives, in Unix milliseconds. It is never 0.
    pub(crate) fn field_deadline(
        self,
        arguments: Arguments<'_>,
        at: usize,
        now_ms: u64,
    ) -> Result<u64, Reply> {
        if arguments.integer(at)? < 0 {
            return Err(Reply::error("ERR invalid expire time, must be >= 0"));
        }
        match self.any(arguments, at, now_ms)? {
            Expiry::At(at_ms @ ..=FIELD_DEADLINE_MS_MAX) => Ok(at_ms),
            _ => Err(invalid_time(arguments)),
        }
    }

    /// A field's deadline in this unit. Unlike `TTL`, the commands for fields round seconds up.
    pub(crate) fn of_field_deadline(self, deadline_ms: u64, now_ms: u64) -> u64 {
        let ms = if self.absolute { deadline_ms } else { deadline_ms.saturating_sub(now_ms) };
        if self.millis { ms } else { ms.div_ceil(1_000) }
    }

    /// The expiry that an argument gives. The argument must be above zero.
    pub fn positive(
        self,
        arguments: Arguments<'_>,
        at: usize,
        now_ms: u64,
    ) -> Result<Expiry, Reply> {
        if arguments.integer(at)? <= 0 {
            return Err(invalid_time(arguments));
        }
        self.any(arguments, at, now_ms)
    }

    fn any(self, arguments: Arguments<'_>, at: usize, now_ms: u64) -> Result<Expiry, Reply> {
        let given = arguments.integer(at)?;
        let ms = if self.millis { Some(given) } else { given.checked_mul(1_000) };
        let base = if self.absolute { 0 } else { now_ms };
        let moment = ms.and_then(|ms| ms.checked_add_unsigned(base));
        moment.map(Expiry::at).ok_or_else(|| invalid_time(arguments))
    }
}

fn invalid_time(arguments: Arguments<'_>) -> Reply {
    let name = String::from_utf8_lossy(arguments.get(0)).to_ascii_lowercase();
    Reply::error(format!("ERR invalid expire time in '{name}' command"))
}

/// When an expiry is changed. A key without an expiry counts as having an infinite one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryCondition {
    /// Always.
    Always,
    /// If the key has no expiry (`NX`).
    IfNone,
    /// If the key has an expiry (`XX`).
    IfSome,
    /// If the new expiry is later (`GT`).
    IfLater,
    /// If the new expiry is earlier (`LT`).
    IfEarlier,
}

impl ExpiryCondition {
    /// The condition that an option names.
    pub(crate) fn of_option(word: &[u8]) -> Option<Self> {
        let options = [
            ("NX", Self::IfNone),
            ("XX", Self::IfSome),
            ("GT", Self::IfLater),
            ("LT", Self::IfEarlier),
        ];
        let named =
            options.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
        named.map(|(_, condition)| condition)
    }

    /// Whether the deadline `held` may be changed to `new`. Both are 0 for never.
    pub(crate) fn allows(self, held: u64, new: u64) -> bool {
        let or_infinite = |ms: u64| if ms == 0 { u64::MAX } else { ms };
        match self {
            Self::Always => true,
            Self::IfNone => held == 0,
            Self::IfSome => held != 0,
            Self::IfLater => or_infinite(new) > or_infinite(held),
            Self::IfEarlier => or_infinite(new) < or_infinite(held),
        }
    }
}

/// Changes the expiry of a key if all conditions hold, and returns whether it did. A refresh that
/// the namespace skips counts as a change.
pub fn expire_if(
    keys: &mut Keys,
    key: &[u8],
    expiry: Expiry,
    conditions: &[ExpiryCondition],
) -> Result<bool, Reply> {
    let Some(held) = keys.expires_ms(key)? else { return Ok(false) };
    let new = keys.deadline(expiry);
    let holds = |condition: &ExpiryCondition| condition.allows(held, new);
    if (expiry == Expiry::Never && held == 0) || !conditions.iter().all(holds) {
        return Ok(false);
    }
    if keys.skips_refresh(key, held, new) {
        return Ok(true);
    }
    keys.set_expiry(key, expiry)
}

/// Parses `EXPIRE`, `PEXPIRE`, `EXPIREAT` or `PEXPIREAT`.
pub fn parse_expire(
    arguments: Arguments<'_>,
    now_ms: u64,
) -> Result<(Expiry, Vec<ExpiryCondition>), Reply> {
    use ExpiryCondition::{IfEarlier, IfLater, IfNone};
    let mut conditions = Vec::new();
    for word in arguments.skip(3) {
        match ExpiryCondition::of_option(word) {
            Some(condition) if conditions.contains(&condition) => {}
            Some(condition) => conditions.push(condition),
            None => {
                return Err(Reply::error(
                    [b"ERR Unsupported option ", error_ending(word)].concat(),
                ));
            }
        }
    }
    if conditions.contains(&IfNone) && conditions.len() > 1 {
        let text = "ERR NX and XX, GT or LT options at the same time are not compatible";
        return Err(Reply::error(text));
    }
    if conditions.contains(&IfLater) && conditions.contains(&IfEarlier) {
        return Err(Reply::error("ERR GT and LT options at the same time are not compatible"));
    }
    let unit = Unit::named(arguments.get(0), ["expire", "pexpire", "expireat", "pexpireat"]);
    Ok((unit.unwrap_or(Unit::SECONDS).any(arguments, 2, now_ms)?, conditions))
}

fn expire(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let (expiry, conditions) = parse_expire(arguments, keys.now_ms())?;
    Ok(Reply::count(expire_if(keys, arguments.get(1), expiry, &conditions)?))
}

fn persist(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    Ok(Reply::count(expire_if(keys, arguments.get(1), Expiry::Never, &[])?))
}

/// The key's expiry in a unit; -2 if the key is missing, and -1 if it does not expire.
fn report(keys: &mut Keys, key: &[u8], unit: Unit) -> Result<Reply, Reply> {
    let at_ms = match keys.expires_ms(key)? {
        None => return Ok(Reply::Integer(-2)),
        Some(0) => return Ok(Reply::Integer(-1)),
        Some(at_ms) => at_ms,
    };
    let ms = if unit.absolute { at_ms } else { at_ms.saturating_sub(keys.now_ms()) };
    Ok(Reply::count(if unit.millis { ms } else { ms.saturating_add(500) / 1_000 }))
}

fn ttl(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    report(keys, arguments.get(1), Unit::SECONDS)
}

fn pttl(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    report(keys, arguments.get(1), Unit::MILLISECONDS)
}

fn expiretime(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    report(keys, arguments.get(1), Unit::UNIX_SECONDS)
}

fn pexpiretime(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    report(keys, arguments.get(1), Unit::UNIX_MILLISECONDS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::check;

    #[test]
    fn conditions_count_no_expiry_as_infinite() {
        check(&[
            ("PEXPIRE k 6000", "0"),
            ("SET k v", "OK"),
            ("PERSIST k", "0"),
            ("PEXPIRE k 6000 GT", "0"),
            ("PEXPIRE k 6000 XX LT", "0"),
            ("PEXPIRE k 6000 LT", "1"),
            ("PEXPIRE k 7000 NX", "0"),
            ("PEXPIRE k 7000 GT", "1"),
            ("PEXPIRE k 5000 XX LT", "1"),
            ("TTL k", "5"),
            ("PERSIST k", "1"),
            ("EXPIREAT k -1", "1"),
            ("TTL k", "-2"),
        ]);
    }

    #[test]
    fn the_namespace_gives_a_default_and_a_longest_ttl() {
        let policy = TtlPolicy { default_ms: 10, max_ms: 50 };
        assert_eq!(policy.deadline(Expiry::Default, 100), 110);
        assert_eq!(policy.deadline(Expiry::Never, 100), 150);
        assert_eq!(policy.deadline(Expiry::At(999), 100), 150);
        assert_eq!(policy.deadline(Expiry::At(0), 100), 1);
        assert_eq!(TtlPolicy::default().deadline(Expiry::Default, 100), 0);
    }
}
