//! [`Flag`]: the properties of a command, for `COMMAND` and for dispatch.

/// Properties of a command, as bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flag(u32);

#[expect(missing_docs, reason = "the flags without a comment are those of Redis")]
impl Flag {
    pub const NONE: Self = Self(0);
    pub const WRITE: Self = Self(1);
    pub const READONLY: Self = Self(1 << 1);
    pub const DENYOOM: Self = Self(1 << 2);
    pub const ADMIN: Self = Self(1 << 3);
    pub const NOSCRIPT: Self = Self(1 << 4);
    pub const LOADING: Self = Self(1 << 5);
    pub const STALE: Self = Self(1 << 6);
    pub const FAST: Self = Self(1 << 7);
    pub const NO_AUTH: Self = Self(1 << 8);
    pub const NO_MULTI: Self = Self(1 << 9);
    pub const MOVABLEKEYS: Self = Self(1 << 10);
    pub const ALLOW_BUSY: Self = Self(1 << 11);
    pub const NO_ASYNC_LOADING: Self = Self(1 << 12);
    pub const SKIP_SLOWLOG: Self = Self(1 << 13);
    pub const SKIP_MONITOR: Self = Self(1 << 14);
    pub const NO_MANDATORY_KEYS: Self = Self(1 << 15);
    pub const PUBSUB: Self = Self(1 << 29);
    pub const BLOCKING: Self = Self(1 << 31);
    /// Internal: the command is in the category `@dangerous`, although it lacks the flag `ADMIN`.
    pub const DANGEROUS: Self = Self(1 << 16);
    /// Internal: the command waits until all earlier commands of its connection are answered.
    pub const ALONE: Self = Self(1 << 17);
    /// Internal: between `MULTI` and `EXEC`, the command runs at once instead of being queued.
    pub const IN_MULTI: Self = Self(1 << 18);
    /// Internal: the command has subcommands.
    pub const CONTAINER: Self = Self(1 << 19);
    /// Internal: the row is a placeholder for unknown commands.
    pub const HIDDEN: Self = Self(1 << 20);
    /// Internal: the command is in the category `@keyspace`, although it belongs to another group.
    pub const ON_KEYSPACE: Self = Self(1 << 21);
    /// Internal: the command is in the category `@connection`, although it belongs to another group.
    pub const ON_CONNECTION: Self = Self(1 << 22);
    /// Internal: the command is in the category `@admin`, although it lacks the flag `ADMIN`.
    pub const ON_ADMIN: Self = Self(1 << 23);
    /// Internal: the command overwrites its keys without reading them.
    pub const OVERWRITES: Self = Self(1 << 24);
    /// Internal: the command treats each key independently, so it can be split when its keys are in several slots.
    pub const PER_KEY: Self = Self(1 << 25);

    /// The flags that `COMMAND` shows, with their names. Internal flags are not shown.
    pub const SHOWN: [(Self, &'static str); 18] = [
        (Self::WRITE, "write"),
        (Self::READONLY, "readonly"),
        (Self::DENYOOM, "denyoom"),
        (Self::ADMIN, "admin"),
        (Self::PUBSUB, "pubsub"),
        (Self::NOSCRIPT, "noscript"),
        (Self::BLOCKING, "blocking"),
        (Self::LOADING, "loading"),
        (Self::STALE, "stale"),
        (Self::SKIP_MONITOR, "skip_monitor"),
        (Self::SKIP_SLOWLOG, "skip_slowlog"),
        (Self::FAST, "fast"),
        (Self::NO_AUTH, "no_auth"),
        (Self::NO_MANDATORY_KEYS, "no_mandatory_keys"),
        (Self::NO_ASYNC_LOADING, "no_async_loading"),
        (Self::NO_MULTI, "no_multi"),
        (Self::MOVABLEKEYS, "movablekeys"),
        (Self::ALLOW_BUSY, "allow_busy"),
    ];

    /// Whether any flag of `other` is set.
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Both sets of flags.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}
