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
    /// Not shown: in the category of dangerous commands without being for administrators.
    pub const DANGEROUS: Self = Self(1 << 16);
    /// Not shown: runs when all before it are answered.
    pub const ALONE: Self = Self(1 << 17);
    /// Not shown: is executed, not queued, between `MULTI` and `EXEC`.
    pub const IN_MULTI: Self = Self(1 << 18);
    /// Not shown: has subcommands.
    pub const CONTAINER: Self = Self(1 << 19);
    /// Not shown: is no command but stands for those that are unknown.
    pub const HIDDEN: Self = Self(1 << 20);
    /// Not shown: in the category of the keyspace, though its group is another.
    pub const ON_KEYSPACE: Self = Self(1 << 21);
    /// Not shown: in the category of connections, though its group is another.
    pub const ON_CONNECTION: Self = Self(1 << 22);
    /// Not shown: in the category of administrators, without being for them alone.
    pub const ON_ADMIN: Self = Self(1 << 23);
    /// Not shown: overwrites its keys without reading them.
    pub const OVERWRITES: Self = Self(1 << 24);
    /// Not shown: treats each of its keys independently, so it can be split when they are in several slots.
    pub const PER_KEY: Self = Self(1 << 25);
    /// Not shown: nodes of release 2 do not know it, so it needs the cluster's feature level raised.
    pub const SINCE_STEPS: Self = Self(1 << 26);

    /// The flags that `COMMAND` shows, by name.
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

    /// Whether it has one of these.
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Both sets of flags.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}
