//! The table of commands: names, arities, flags, key positions and functions.
//!
//! Each group of commands keeps its rows beside its functions. The server uses the same row type for the commands about
//! connections and the cluster.

use std::sync::LazyLock;

use crate::behaviour::Behaviour;
use crate::{
    Arguments, Flag, KeyPlaces, Keys, MoreKeys, Reply, bitfield, bits, expiry, generic, geo,
    hyperloglog, keyspace, lcs, sort, sorted_sets, strings, wrong_arity,
};

/// The function of a command. An error reply is returned as `Err` so that `?` works.
pub type Function = fn(&mut Keys, Arguments<'_>) -> Result<Reply, Reply>;

/// The rows of all groups. `GET` and `SET` come first, because the server checks for them before it looks a name up.
const GROUPS: &[&[Command<Function>]] = &[
    strings::COMMANDS,
    crate::compare::COMMANDS,
    expiry::COMMANDS,
    generic::COMMANDS,
    keyspace::COMMANDS,
    bits::COMMANDS,
    bitfield::COMMANDS,
    hyperloglog::COMMANDS,
    lcs::COMMANDS,
    crate::hashes::COMMANDS,
    crate::hashes::expiry::COMMANDS,
    crate::sets::COMMANDS,
    crate::lists::COMMANDS,
    sorted_sets::COMMANDS,
    geo::COMMANDS,
    sort::COMMANDS,
    crate::publish::COMMANDS,
    crate::streams::COMMANDS,
    crate::locks::COMMANDS,
];

/// The group of a command in `COMMAND DOCS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "these are the names of Redis's groups")]
pub enum Group {
    Generic,
    String,
    Bitmap,
    HyperLogLog,
    Hash,
    List,
    Set,
    SortedSet,
    Geo,
    Stream,
    Connection,
    Server,
    Transactions,
    Scripting,
    PubSub,
    Cluster,
    Moim,
}

impl Group {
    /// Its name in `COMMAND DOCS`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Generic => "generic",
            Self::String => "string",
            Self::Bitmap => "bitmap",
            Self::HyperLogLog => "hyperloglog",
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "sorted-set",
            Self::Geo => "geo",
            Self::Stream => "stream",
            Self::Connection => "connection",
            Self::Server => "server",
            Self::Transactions => "transactions",
            Self::Scripting => "scripting",
            Self::PubSub => "pubsub",
            Self::Cluster => "cluster",
            Self::Moim => "moim",
        }
    }
}

/// One command, with a function of type `F` that runs it.
#[derive(Debug)]
pub struct Command<F> {
    /// Its name, lower case; with a subcommand as `client|list`.
    pub name: &'static str,
    /// The number of arguments, including the command's names. A negative arity `-n` means at least `n`.
    pub arity: i8,
    /// Its properties.
    pub flags: Flag,
    /// The first key's position, the last key's position, and the step. A negative position counts from the end. The
    /// first position is 0 if no key has a fixed position.
    pub keys: (i8, i8, i8),
    /// Its keys whose positions depend on other arguments.
    pub more_keys: MoreKeys,
    /// The flags of its Redis key specifications: either one list for all keys, or one list for each key.
    pub key_uses: &'static [&'static [&'static str]],
    /// The tips that tell cluster clients where to send the command and how to combine the replies.
    pub tips: &'static [&'static str],
    /// Its group.
    pub group: Group,
    /// The version of Redis or Moim that introduced the command.
    pub since: &'static str,
    /// One sentence for `COMMAND DOCS`.
    pub summary: &'static str,
    /// Its optional fields.
    pub behaviour: Behaviour,
    /// The function that runs it.
    pub run: F,
}

impl<F> Command<F> {
    /// The same row with another function.
    pub fn with<G>(&self, run: G) -> Command<G> {
        let Self {
            name,
            arity,
            flags,
            keys,
            more_keys,
            key_uses,
            tips,
            group,
            since,
            summary,
            behaviour,
            ..
        } = *self;
        Command {
            name,
            arity,
            flags,
            keys,
            more_keys,
            key_uses,
            tips,
            group,
            since,
            summary,
            behaviour,
            run,
        }
    }

    /// Whether it has a flag.
    pub fn has(&self, flag: Flag) -> bool {
        self.flags.has(flag)
    }

    /// Whether the command accepts `count` arguments, including its names.
    pub fn takes(&self, count: usize) -> bool {
        let named = usize::from(self.arity.unsigned_abs());
        if self.arity < 0 { count >= named } else { count == named }
    }

    /// Whether it can have keys.
    pub fn has_keys(&self) -> bool {
        self.keys.0 != 0 || self.more_keys != MoreKeys::None
    }

    /// Where its keys are among these arguments.
    pub fn key_places(&self, arguments: Arguments<'_>) -> KeyPlaces {
        KeyPlaces::new(self.keys, self.more_keys, arguments)
    }

    /// Its categories, as `ACL CAT` names them.
    pub fn categories(&self) -> Vec<&'static str> {
        let mut categories = Vec::new();
        let mut add = |name, condition| {
            if condition {
                categories.push(name);
            }
        };
        // In Redis, a container of subcommands is not in the category of its group.
        let within = |group| self.group == group && !self.has(Flag::CONTAINER);
        let sorts = matches!(self.more_keys, MoreKeys::Patterns | MoreKeys::SortStore);
        let generic = within(Group::Generic) && !self.has(Flag::ON_CONNECTION) && !sorts;
        // Moim's own commands on keys are in the categories of `DEL`, `GET` and `SET`.
        let (is_own, deletes) =
            (self.group == Group::Moim && self.has_keys(), self.name == "moim.del");
        add("keyspace", generic || deletes || self.has(Flag::ON_KEYSPACE));
        // Redis leaves scripts out of `@read`, because their reads are unknown.
        add("read", self.has(Flag::READONLY) && self.group != Group::Scripting);
        add("write", self.has(Flag::WRITE));
        add("set", self.group == Group::Set || sorts);
        add("sortedset", self.group == Group::SortedSet || sorts);
        add("list", self.group == Group::List || sorts);
        add("hash", self.group == Group::Hash);
        add("string", self.group == Group::String || (is_own && !deletes));
        add("bitmap", self.group == Group::Bitmap);
        add("hyperloglog", self.group == Group::HyperLogLog);
        add("geo", self.group == Group::Geo);
        add("pubsub", self.has(Flag::PUBSUB));
        add("stream", within(Group::Stream));
        add("admin", self.has(Flag::ADMIN.and(Flag::ON_ADMIN)));
        add("fast", self.has(Flag::FAST));
        add("slow", !self.has(Flag::FAST));
        add("blocking", self.has(Flag::BLOCKING));
        add("dangerous", self.has(Flag::ADMIN.and(Flag::DANGEROUS)));
        add("connection", within(Group::Connection) || self.has(Flag::ON_CONNECTION));
        add("transaction", within(Group::Transactions));
        add("scripting", within(Group::Scripting));
        categories
    }

    /// The name of the command it belongs to, if it is a subcommand.
    pub fn parent(&self) -> Option<&'static str> {
        self.name.split_once('|').map(|(parent, _)| parent)
    }
}

/// The work of running one command, apart from the bytes that it touches, in nanoseconds.
const COMMAND_NS: u64 = 200;

impl Command<Function> {
    /// The field or member that the command looks up, if it reads nothing else.
    pub fn looked_up<'a>(&self, arguments: Arguments<'a>) -> Option<&'a [u8]> {
        matches!(self.name, "hget" | "hexists" | "hstrlen" | "sismember" | "zscore")
            .then(|| arguments.get(2))
    }

    /// Checks the number of arguments and runs the command.
    pub fn call(&self, keys: &mut Keys, arguments: Arguments<'_>) -> Reply {
        if !self.takes(arguments.len()) {
            return wrong_arity(self.name);
        }
        let run = |keys: &mut Keys| {
            let result = keys
                .spend(COMMAND_NS)
                .and_then(|()| keys.check_room_for_command(self))
                .and_then(|()| (self.run)(keys, arguments));
            keys.end_command(self, arguments, &result);
            result.unwrap_or_else(|error| error)
        };
        keys.attempt(run).unwrap_or_else(|refused| refused)
    }
}

/// Builds rows of the table. A row reads: name, arity, flags, key positions and uses, [`MoreKeys`] after a `+`, tips,
/// group, first version, function and summary. Fields of [`Behaviour`] may follow as `name: value`.
#[macro_export]
macro_rules! commands {
    ($($name:literal $arity:literal [$($flag:ident)*] ($first:literal $last:literal $step:literal $([$($use:ident)*])*)
        $(+ $more:ident $(($more_at:literal))?)? $({$($tip:ident)*})? $group:ident $since:literal $run:path, $summary:literal
        $(, $field:ident: $value:expr)*;)*) => {
        &[$($crate::table::Command {
            name: $name,
            arity: $arity,
            flags: $crate::Flag::NONE$(.and($crate::Flag::$flag))*,
            keys: ($first, $last, $step),
            more_keys: [$($crate::MoreKeys::$more $(($more_at))?,)? $crate::MoreKeys::None][0],
            key_uses: &[$(&[$(stringify!($use)),*]),*],
            tips: &[$($($crate::tip::$tip),*)?],
            group: $crate::table::Group::$group,
            since: $since,
            summary: $summary,
            behaviour: $crate::behaviour::Behaviour {
                $($field: $value,)*
                ..$crate::behaviour::Behaviour::DEFAULT
            },
            run: $run,
        }),*]
    };
}

/// All commands of this crate.
pub fn all() -> impl Iterator<Item = &'static Command<Function>> {
    GROUPS.iter().copied().flatten()
}

/// The number of buckets in [`BY_NAME`]. Most have at most one command.
const BUCKETS: usize = 1_024;

/// The commands by the hash of their names. A step looks up each command several times.
static BY_NAME: LazyLock<Vec<Vec<&'static Command<Function>>>> = LazyLock::new(|| {
    let mut buckets = vec![Vec::new(); BUCKETS];
    all().for_each(|command| buckets[bucket_of(command.name.as_bytes())].push(command));
    buckets
});

fn bucket_of(name: &[u8]) -> usize {
    name.iter().fold(0, |hash, &byte| (hash * 31 + usize::from(byte)) % BUCKETS)
}

fn named(name: &[u8]) -> Option<&'static Command<Function>> {
    BY_NAME[bucket_of(name)].iter().copied().find(|command| command.name.as_bytes() == name)
}

/// The command that these arguments call, if it is one of this crate.
pub fn find(arguments: Arguments<'_>) -> Option<&'static Command<Function>> {
    let name = arguments.get(0);
    let look_up = |subcommand| with_full_name(name, subcommand, named);
    if name.contains(&b'|') {
        return None;
    }
    look_up(None).or_else(|| look_up(Some(arguments.get(1))))
}

/// The longest name of a command, with `|` and its subcommand. A longer one is unknown.
const NAME_BYTES_MAX: usize = 48;

/// Looks up `name` or `name|subcommand` in lower case, without allocating.
pub fn with_full_name<T>(
    name: &[u8],
    subcommand: Option<&[u8]>,
    look_up: impl FnOnce(&[u8]) -> Option<T>,
) -> Option<T> {
    let mut text = [0_u8; NAME_BYTES_MAX];
    let mut length = 0;
    let mut put = |bytes: &[u8]| {
        text.get_mut(length..length + bytes.len())?.copy_from_slice(bytes);
        length += bytes.len();
        Some(())
    };
    put(name)?;
    if let Some(subcommand) = subcommand {
        put(b"|")?;
        put(subcommand)?;
    }
    let text = &mut text[..length];
    text.make_ascii_lowercase();
    look_up(text)
}
