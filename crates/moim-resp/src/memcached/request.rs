//! The commands of the Memcached protocol, as the parsers return them.

use std::borrow::Cow;

use moim_commands::memcached::{Operation, RELATIVE_SECONDS_MAX, number};
use moim_commands::{Arguments, Expiry};

use super::reply::Style;
use super::{meta, text};

/// The longest key, as in memcached.
const KEY_BYTES_MAX: usize = 250;

/// The error for an unknown command, or for a wrong number of arguments.
pub(super) const ERROR: &str = "ERROR";

pub(super) const BAD_FORMAT: &str = "CLIENT_ERROR bad command line format";

/// The result of a parser. The error is the line for the client.
pub(super) type Parsed<T> = Result<T, &'static str>;

macro_rules! verbs {
    ($($verb:ident $name:literal)*) => {
        /// The name of a command.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Verb {
            /// It comes first, because the worker counts its own errors as command 0.
            Unknown,
            $($verb),*
        }

        impl Verb {
            /// The names in the order of the variants.
            pub(crate) const NAMES: &[&str] = &["unknown", $($name),*];

            /// The verb with this name. As in memcached, names are case-sensitive.
            pub(crate) fn of(name: &[u8]) -> Self {
                $(if name == $name.as_bytes() { return Self::$verb; })*
                Self::Unknown
            }
        }
    };
}

verbs! {
    Get "get" Set "set" MetaGet "mg" MetaSet "ms" Gets "gets" Gat "gat" Gats "gats" Add "add" Replace "replace"
    Append "append" Prepend "prepend" Cas "cas" Incr "incr" Decr "decr" Touch "touch" Delete "delete" MetaDelete "md"
    MetaArithmetic "ma" MetaNoop "mn" FlushAll "flush_all" Stats "stats" Version "version" Verbosity "verbosity"
    MemoryLimit "cache_memlimit" Quit "quit" Sasl "sasl"
}

impl Verb {
    pub(crate) fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// Whether its line may list any number of keys.
    pub(crate) fn has_many_keys(self) -> bool {
        matches!(self, Self::Get | Self::Gets | Self::Gat | Self::Gats)
    }

    /// Whether its reply may hold values.
    pub(crate) fn returns_values(self) -> bool {
        self.has_many_keys() || self == Self::MetaGet
    }

    /// Whether it usually writes.
    pub(crate) fn writes(self) -> bool {
        use Verb::{
            Get, Gets, MemoryLimit, MetaGet, MetaNoop, Quit, Sasl, Stats, Unknown, Verbosity,
            Version,
        };
        let has_no_key = matches!(
            self,
            Unknown | MetaNoop | Stats | Version | Verbosity | MemoryLimit | Quit | Sasl
        );
        !has_no_key && !matches!(self, Get | Gets | MetaGet)
    }

    /// The length of the data that follows this line. As in memcached, no data is expected after a malformed line.
    pub(crate) fn data_bytes(self, line: Arguments<'_>) -> Option<usize> {
        match self {
            Self::Set | Self::Add | Self::Replace | Self::Append | Self::Prepend | Self::Cas => {
                text::storage(self, line).ok().map(|(_, bytes)| bytes)
            }
            Self::MetaSet => meta::data_bytes(line).ok(),
            _ => None,
        }
    }

    pub(super) fn parse(self, line: Arguments<'_>) -> Parsed<Request<'_>> {
        match self {
            Self::MetaGet | Self::MetaSet | Self::MetaDelete | Self::MetaArithmetic => {
                meta::parse(self, line).map(Request::Item)
            }
            _ => text::parse(self, line),
        }
    }
}

/// The data that follows a command's line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Data<'a> {
    /// These bytes. They are empty for a command without data.
    Block(&'a [u8]),
    /// The data does not end with CR LF.
    Unterminated,
    /// The data is too large to be kept, and is being skipped.
    Skipped,
}

/// A valid command.
#[derive(Debug)]
pub(super) enum Request<'a> {
    /// `get`, `gets`, `gat` or `gats` of these keys.
    Retrieve(Operation, Arguments<'a>),
    /// Any other command with a key.
    Item(ItemRequest<'a>),
    Flush,
    Stats(StatsGroup),
    Version,
    /// A command that only returns this line.
    Constant(&'static str),
    Quit,
}

/// An operation on one key, and the form of its reply.
#[derive(Debug)]
pub(super) struct ItemRequest<'a> {
    pub(super) key: Cow<'a, [u8]>,
    pub(super) operation: Operation,
    pub(super) style: Style,
}

/// The argument of `stats`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StatsGroup {
    General,
    Settings,
    /// A group about memcached's slabs, which Moim does not have.
    Empty,
    Reset,
}

/// Checks the length of a key.
pub(super) fn key(token: &[u8]) -> Parsed<&[u8]> {
    if token.len() <= KEY_BYTES_MAX { Ok(token) } else { Err(BAD_FORMAT) }
}

/// Parses the length of a data block. Memcached's lengths are 32-bit numbers that include CR LF.
pub(super) fn length(token: &[u8]) -> Parsed<usize> {
    let with_line_end = number::<i32>(token).filter(|bytes| *bytes <= i32::MAX - 2);
    with_line_end.and_then(|bytes| usize::try_from(bytes).ok()).ok_or(BAD_FORMAT)
}

/// Parses an expiry in seconds. Zero stands for the namespace's default, and a negative number has expired already.
/// A relative expiry stays a duration until [`Operation::starting_at`].
pub(super) fn expiry(token: &[u8]) -> Option<Expiry> {
    expiry_of(number(token)?)
}

/// Like [`expiry`], for a number.
pub(super) fn expiry_of(seconds: i64) -> Option<Expiry> {
    Some(match u64::try_from(seconds) {
        Err(_negative) => Expiry::At(1),
        Ok(0) => Expiry::Default,
        Ok(seconds @ ..=RELATIVE_SECONDS_MAX) => Expiry::At(seconds * 1_000),
        // Redis commands report deadlines as signed milliseconds.
        Ok(unix_seconds) => {
            Expiry::At(unix_seconds.checked_mul(1_000).filter(|ms| i64::try_from(*ms).is_ok())?)
        }
    })
}

#[cfg(test)]
mod tests {
    use moim_commands::OwnedArguments;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_expiry_beyond_thirty_days_is_a_unix_time() {
        for (text, expected) in [
            ("0", Some(Expiry::Default)),
            ("-1", Some(Expiry::At(1))),
            ("+2592000", Some(Expiry::At(2_592_000_000))),
            ("2592001", Some(Expiry::At(2_592_001_000))),
            ("4102444800", Some(Expiry::At(4_102_444_800_000))),
            ("9223372036854776", None),
            ("1.0", None),
        ] {
            assert_eq!(expiry(text.as_bytes()), expected, "{text}");
        }
    }

    fn token() -> impl Strategy<Value = Vec<u8>> {
        let values =
            ["", "0", "1", "-1", "S", "A", "YQ==", "noreply", "2147483647", "18446744073709551616"];
        let letter =
            prop_oneof![Just(None), any::<u8>().prop_map(Some), (b'A'..=b'v').prop_map(Some)];
        (letter, proptest::sample::select(values.to_vec()))
            .prop_map(|(letter, value)| letter.into_iter().chain(value.bytes()).collect())
    }

    proptest! {
        /// The data of a valid command must never be read as further commands.
        #[test]
        fn any_line_is_rejected_or_is_a_request_whose_data_is_awaited(
            name in proptest::sample::select(Verb::NAMES),
            tokens in proptest::collection::vec(token(), 0..7),
        ) {
            use moim_commands::memcached::Kind::{Add, Append, Prepend, Replace, Set};
            let line = OwnedArguments::of(&[vec![name.as_bytes().to_vec()], tokens].concat());
            let verb = Verb::of(name.as_bytes());
            text::is_noreply(verb, line.borrow());
            match verb.parse(line.borrow()) {
                Ok(Request::Item(request)) => {
                    let stores = matches!(request.operation.kind, Set | Add | Replace | Append | Prepend);
                    prop_assert_eq!(verb.data_bytes(line.borrow()).is_some(), stores);
                }
                Ok(_) => prop_assert_eq!(verb.data_bytes(line.borrow()), None),
                Err(error) => prop_assert!(error == ERROR || error.starts_with("CLIENT_ERROR ")),
            }
        }
    }
}
