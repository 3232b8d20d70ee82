//! Parses the lines of the meta commands `mg`, `ms`, `md` and `ma`.
//!
//! All four share one set of flags. As in memcached, a command ignores a valid flag that does not apply to it.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use moim_commands::memcached::{Kind, Operation, number};
use moim_commands::{Arguments, Expiry};

use super::reply::{Field, MetaStyle, Style};
use super::request::{BAD_FORMAT, ERROR, ItemRequest, Parsed, Verb, expiry, key, length};

/// The most tokens of a line, as in memcached.
const TOKENS_MAX: usize = 19;

/// The longest opaque flag, including its letter.
const OPAQUE_BYTES_MAX: usize = 32;

const BAD_TOKEN: &str = "CLIENT_ERROR bad token in command line format";

/// The flags of one line.
#[derive(Debug, Default)]
struct Flags {
    /// One bit for each letter that is present.
    letters: u128,
    mode: Option<u8>,
    /// The value of `F`: the flags that are stored with the item.
    stored: u32,
    cas: Option<u64>,
    delta: Option<u64>,
    initial: u64,
    /// The value of `T`.
    expiry: Option<Expiry>,
    /// The value of `N`.
    create: Option<Expiry>,
    /// The value of `T` or `N`, whichever comes last.
    last_expiry: Option<Expiry>,
    decoded_key: Option<Vec<u8>>,
}

/// The length of the data of `ms`.
pub(super) fn data_bytes(line: Arguments<'_>) -> Parsed<usize> {
    check_line(Verb::MetaSet, line)?;
    length(line.get(2))
}

fn check_line(verb: Verb, line: Arguments<'_>) -> Parsed<()> {
    if line.len() < 2 {
        return Err(ERROR);
    }
    key(line.get(1))?;
    match verb {
        _ if line.len() <= TOKENS_MAX => Ok(()),
        Verb::MetaGet => Err("CLIENT_ERROR options flags are too long"),
        _ => Err("CLIENT_ERROR options flags too long"),
    }
}

pub(super) fn parse(verb: Verb, line: Arguments<'_>) -> Parsed<ItemRequest<'_>> {
    check_line(verb, line)?;
    let tokens = line.tail(if verb == Verb::MetaSet { data_bytes(line).map(|_| 3)? } else { 2 });
    let flags = Flags::parse(line.get(1), tokens).map_err(|error| match verb {
        Verb::MetaDelete | Verb::MetaArithmetic => "CLIENT_ERROR invalid or duplicate flag",
        _ => error,
    })?;
    flags.check_support(verb)?;
    let operation = match verb {
        Verb::MetaGet => Operation { expiry: flags.expiry, ..Operation::new(Kind::Get) },
        Verb::MetaSet => flags.storage()?,
        Verb::MetaDelete if flags.has(b'x') => flags.emptying(),
        Verb::MetaDelete => Operation { cas: flags.cas, ..Operation::new(Kind::Delete) },
        _ => flags.arithmetic()?,
    };
    let wants_value = flags.has(b'v') && matches!(verb, Verb::MetaGet | Verb::MetaArithmetic);
    let known_cas = flags.cas.filter(|_| verb == Verb::MetaGet);
    let wants_cas = flags.has(b'c') || known_cas.is_some();
    let operation = Operation { wants_value, wants_cas, ..operation };
    let fields = flags.fields(verb, line.get(1), tokens)?;
    let style = Style::Meta(MetaStyle {
        fields,
        is_quiet: flags.has(b'q'),
        known_cas,
        is_delete: verb == Verb::MetaDelete,
    });
    let key = flags.decoded_key.map_or_else(|| line.get(1).into(), Cow::Owned);
    Ok(ItemRequest { key, operation, style })
}

impl Flags {
    /// An unknown or repeated flag ends the parsing. Of several flags with bad values, the last is reported.
    fn parse(key: &[u8], tokens: Arguments<'_>) -> Parsed<Self> {
        let (mut flags, mut error) = (Self::default(), None);
        for (&letter, value) in tokens.skip(0).filter_map(<[u8]>::split_first) {
            if letter >= 127 || flags.has(letter) {
                return Err("CLIENT_ERROR duplicate flag");
            }
            if !b"bcCDEfFhIJklLMNOPqRstTuvx".contains(&letter) {
                return Err("CLIENT_ERROR invalid flag");
            }
            flags.letters |= 1 << letter;
            error = flags.read(letter, value, key).err().or(error);
        }
        error.map_or(Ok(flags), Err)
    }

    fn has(&self, letter: u8) -> bool {
        self.letters >> letter & 1 != 0
    }

    fn read(&mut self, letter: u8, value: &[u8], key: &[u8]) -> Parsed<()> {
        match (letter, value) {
            (b'b', _) => {
                let decoded = STANDARD.decode(key).or(Err("CLIENT_ERROR error decoding key"))?;
                self.decoded_key = Some(decoded);
            }
            (b'T' | b'N', _) => {
                self.last_expiry = Some(expiry(value).ok_or(BAD_TOKEN)?);
                *(if letter == b'T' { &mut self.expiry } else { &mut self.create }) =
                    self.last_expiry;
            }
            (b'R', _) if expiry(value).is_none() => return Err(BAD_TOKEN),
            (b'F', _) => self.stored = number(value).ok_or(BAD_FORMAT)?,
            (b'C', _) => self.cas = Some(number(value).ok_or(BAD_TOKEN)?),
            (b'M', [mode]) => self.mode = Some(*mode),
            (b'M', _) => return Err("CLIENT_ERROR incorrect length for M token"),
            (b'J', _) => {
                self.initial = number(value).ok_or("CLIENT_ERROR invalid numeric initial value")?;
            }
            (b'D', _) => {
                self.delta = Some(number(value).ok_or("CLIENT_ERROR invalid numeric delta value")?);
            }
            _ => {}
        }
        Ok(())
    }

    /// Rejects the flags that need state which Moim does not keep.
    fn check_support(&self, verb: Verb) -> Parsed<()> {
        match verb {
            _ if self.has(b'E') => {
                Err("CLIENT_ERROR the flag E is not supported: the server chooses CAS tokens")
            }
            Verb::MetaGet if self.has(b'N') || self.has(b'R') => Err(
                "CLIENT_ERROR the flags N and R of mg are not supported; use add to choose the client that recaches",
            ),
            Verb::MetaGet if self.has(b'h') || self.has(b'l') => Err(
                "CLIENT_ERROR the flags h and l are not supported: reads are not recorded with an item",
            ),
            Verb::MetaSet | Verb::MetaDelete if self.has(b'I') => Err(
                "CLIENT_ERROR the flag I is not supported: items cannot be stale; delete the item instead",
            ),
            _ => Ok(()),
        }
    }

    fn storage(&self) -> Parsed<Operation> {
        let storing = |kind| Operation { flags: self.stored, ..Operation::new(kind) };
        let (expiry, cas) = (self.expiry, self.cas);
        let extending =
            |kind| Operation { cas: self.cas_unless_zero(), create: self.create, ..storing(kind) };
        Ok(match self.mode {
            None | Some(b'S') => Operation { expiry, cas, ..storing(Kind::Set) },
            Some(b'R') => Operation { expiry, cas, ..storing(Kind::Replace) },
            Some(b'E') => Operation { expiry, ..storing(Kind::Add) },
            Some(b'A') => extending(Kind::Append),
            Some(b'P') => extending(Kind::Prepend),
            Some(_) => return Err("CLIENT_ERROR invalid mode for ms M token"),
        })
    }

    /// `md` with `x` replaces the item with an empty one.
    fn emptying(&self) -> Operation {
        Operation {
            flags: self.stored,
            expiry: self.expiry,
            cas: self.cas,
            ..Operation::new(Kind::Replace)
        }
    }

    fn arithmetic(&self) -> Parsed<Operation> {
        let kind = match self.mode {
            None | Some(b'I' | b'+') => Kind::Increment,
            Some(b'D' | b'-') => Kind::Decrement,
            Some(_) => return Err("CLIENT_ERROR invalid mode for ma M token"),
        };
        Ok(Operation {
            expiry: self.expiry,
            cas: self.cas_unless_zero(),
            delta: self.delta.unwrap_or(1),
            create: self.create.and(self.last_expiry),
            initial: self.initial,
            ..Operation::new(kind)
        })
    }

    /// Appending and counting take the token 0 to mean that there is nothing to compare.
    fn cas_unless_zero(&self) -> Option<u64> {
        self.cas.filter(|cas| *cas != 0)
    }

    /// The fields of the reply, in the order of their flags.
    fn fields(&self, verb: Verb, key: &[u8], tokens: Arguments<'_>) -> Parsed<Vec<Field>> {
        let (mut fields, mut is_touched) = (Vec::new(), false);
        let (mut has_set_expiry, is_get) = (false, verb == Verb::MetaGet);
        for token in tokens.skip(0) {
            is_touched |= token.starts_with(b"T");
            has_set_expiry |= is_touched || token.starts_with(b"N");
            fields.push(match token {
                [b'O', ..] if token.len() > OPAQUE_BYTES_MAX => {
                    return Err("CLIENT_ERROR opaque token too long");
                }
                [b'O', ..] => Field::Echo(Bytes::copy_from_slice(token)),
                [b'k', ..] => {
                    let suffix: &[u8] = if self.has(b'b') { b" b" } else { b"" };
                    Field::Echo([b"k", key, suffix].concat().into())
                }
                [b'c', ..] if verb != Verb::MetaDelete => Field::Cas,
                [b'f', ..] if is_get => Field::Flags,
                [b's', ..] if is_get || verb == Verb::MetaSet => Field::Size,
                [b't', ..] if is_get || verb == Verb::MetaArithmetic => {
                    Field::Ttl { is_after_touch: is_touched, is_after_creation: has_set_expiry }
                }
                _ => continue,
            });
        }
        Ok(fields)
    }
}
