//! Reads the snapshot files (RDB) of Redis 6.2 to 8 and of Valkey.
//!
//! A file has a header, a sequence of items and a checksum. Each item begins with an opcode, or with the type of a
//! value. The values are decoded by [`payload`], as for `RESTORE`. Only one value is in memory at a time, and a
//! large collection is in a temporary file instead.

mod scanner;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io::Read;

use moim_api::record::Bytes;
use moim_commands::Content;
use moim_commands::payload::extent::{self, Input as _};
use moim_commands::payload::{self, DumpError, FIRST_VALKEY_VERSION, PieceReader};

use self::scanner::Scanner;
use super::Entries;
use crate::import::entry::{Entry, Item, Place};
use crate::import::large::unpacked_bytes_max;
use crate::import::packed::Packed;
use crate::rows::excerpt;
use crate::value::VALUE_BYTES_MAX;
use crate::{Error, Result};

mod opcode {
    /// In Redis, the data that modules have attached to the next key. In Valkey, a slot that is being moved.
    pub(super) const KEY_METADATA: u8 = 243;
    pub(super) const SLOT_SIZES: u8 = 244;
    pub(super) const LIBRARY: u8 = 245;
    pub(super) const MODULE_DATA: u8 = 247;
    pub(super) const IDLE_TIME: u8 = 248;
    pub(super) const FREQUENCY: u8 = 249;
    pub(super) const PROPERTY: u8 = 250;
    pub(super) const DATABASE_SIZES: u8 = 251;
    pub(super) const DEADLINE_MS: u8 = 252;
    pub(super) const DEADLINE_S: u8 = 253;
    pub(super) const DATABASE: u8 = 254;
    pub(super) const END: u8 = 255;
}

const HEADER_BYTES: usize = 9;
const FIRST_VERSION_WITH_CHECKSUM: u16 = 5;
const MODULE_TYPE: u8 = 7;

/// The length of the mark that ends a snapshot which a server has streamed. `redis-cli --rdb -` passes it on.
pub(in crate::import) const END_MARK_BYTES: usize = 40;

/// The most modules that a warning names.
const MODULES_MAX: usize = 16;

/// The version of the format, if these bytes begin a snapshot.
pub(super) fn version(head: &[u8]) -> Option<u16> {
    let header = head.get(..HEADER_BYTES)?;
    let digits = header.strip_prefix(b"REDIS").or_else(|| header.strip_prefix(b"VALKEY"))?;
    str::from_utf8(digits).ok()?.parse().ok()
}

/// The database that is selected when the replication stream after this snapshot begins. The start of the snapshot is
/// enough to find it.
pub(in crate::import) fn stream_database(head: &[u8]) -> u32 {
    let Ok(mut snapshot) = Snapshot::new(head, 0) else { return 0 };
    drop(snapshot.next());
    snapshot.stream_database
}

/// Whether these bytes begin the snapshot in the `appendonlydir` of Redis 7 or later.
pub(super) fn is_aof_base(head: &[u8]) -> bool {
    let Ok(mut snapshot) = Snapshot::new(head, 0) else { return false };
    while snapshot.scanner.byte() == Ok(opcode::PROPERTY) {
        let (Ok(name), Ok(value)) = (snapshot.string(), snapshot.string()) else { break };
        if name == "aof-base" {
            return value == "1";
        }
    }
    false
}

pub(super) struct Snapshot<R> {
    scanner: Scanner<R>,
    version: u16,
    now_ms: u64,
    database: u64,
    /// The deadline of the next key.
    expires_ms: u64,
    stream_database: u32,
    /// The modules that have stored data outside of keys.
    modules: BTreeSet<String>,
    has_key_metadata: bool,
}

impl<R: Read> Snapshot<R> {
    pub(super) fn new(input: R, now_ms: u64) -> Result<Self> {
        let mut scanner = Scanner::new(input);
        let header = scanner.array::<HEADER_BYTES>().ok();
        let Some(version) = header.and_then(|header| version(&header)) else {
            let error = Error::failed("the file does not begin with the header of an RDB file");
            return Err(error.context(Place::Offset(0)));
        };
        Ok(Self {
            scanner,
            version,
            now_ms,
            database: 0,
            expires_ms: 0,
            stream_database: 0,
            modules: BTreeSet::new(),
            has_key_metadata: false,
        })
    }

    /// Reads an item that is not a key. Returns false if the byte is no opcode.
    fn metadata(&mut self, opcode: u8) -> Result<bool, DumpError> {
        let scanner = &mut self.scanner;
        // A deadline at or before 1970 has passed, but 0 would mean that there is none.
        let deadline = |ms: i64| u64::try_from(ms).unwrap_or(0).max(1);
        match opcode {
            opcode::DATABASE => self.database = extent::number(scanner)?,
            opcode::DEADLINE_MS => self.expires_ms = deadline(i64::from_le_bytes(scanner.array()?)),
            opcode::DEADLINE_S => {
                self.expires_ms = deadline(i64::from(i32::from_le_bytes(scanner.array()?)) * 1_000);
            }
            opcode::FREQUENCY => scanner.skip(1)?,
            opcode::IDLE_TIME => skip_numbers(scanner, 1)?,
            opcode::DATABASE_SIZES => skip_numbers(scanner, 2)?,
            opcode::SLOT_SIZES => skip_numbers(scanner, 3)?,
            opcode::PROPERTY => {
                let (name, value) = (self.string()?, self.string()?);
                if name == "repl-stream-db" {
                    let number = str::from_utf8(&value).ok().and_then(|text| text.parse().ok());
                    self.stream_database = number.unwrap_or(0);
                }
            }
            opcode::MODULE_DATA => {
                let name = module_name(extent::number(scanner)?);
                extent::skip_module_data(scanner)?;
                if self.modules.len() < MODULES_MAX {
                    self.modules.insert(name);
                }
            }
            opcode::KEY_METADATA if self.version < FIRST_VALKEY_VERSION => {
                for _ in 0..extent::number(scanner)? {
                    scanner.skip(4)?;
                    extent::skip_module_data(scanner)?;
                }
                self.has_key_metadata = true;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn string(&mut self) -> Result<Bytes, DumpError> {
        let (body, is_whole) = self.scanner.capture(0, extent::skip_string)?;
        match payload::decode_value(&body, self.version, VALUE_BYTES_MAX) {
            _ if !is_whole => Err(DumpError::TooLong),
            Ok(Content::String(string)) => Ok(string),
            other => other.and(Err(DumpError::Content)),
        }
    }

    fn value(&mut self, key: Bytes, kind: u8) -> Result<Item, DumpError> {
        let (version, expires_ms) = (self.version, std::mem::take(&mut self.expires_ms));
        let (body, is_whole) =
            self.scanner.capture(kind, |scanner| extent::skip_value(scanner, kind, version))?;
        if let Some(file) = self.scanner.spilled.take().filter(|_| is_whole) {
            return Item::of_packed(key, Packed::File(file, version), expires_ms, self.now_ms);
        }
        let content = if is_whole || kind == MODULE_TYPE {
            payload::decode_value(&body, version, unpacked_bytes_max(kind))
        } else {
            Err(DumpError::TooLong)
        };
        Ok(match content {
            Ok(content) => Item::of(key, content, expires_ms, self.now_ms),
            Err(DumpError::Content | DumpError::Checksum) => return Err(DumpError::Content),
            Err(_) if crate::value::has_expired(expires_ms, self.now_ms) => Item::Expired(key),
            Err(DumpError::TooLong) if is_whole && PieceReader::can_read(kind) => {
                Item::of_packed(key, Packed::Memory(body.into(), version), expires_ms, self.now_ms)?
            }
            Err(DumpError::TooLong) => Item::too_large(key),
            Err(DumpError::Type) => Item::of_unsupported_type(key, describe_type(&body)),
        })
    }

    /// Checks the checksum, and that nothing follows it.
    fn end(&mut self) -> Result<()> {
        let offset = self.scanner.offset();
        if self.version >= FIRST_VERSION_WITH_CHECKSUM {
            let computed = self.scanner.checksum();
            let stored =
                self.scanner.array().map_err(|it| self.damage(offset, "the checksum", it))?;
            // A server writes 0 if its checksums are switched off.
            if ![0, computed].contains(&u64::from_le_bytes(stored)) {
                let error = Error::failed("the checksum does not match, so the file is damaged");
                return Err(error.context(Place::Offset(offset)));
            }
        }
        let offset = self.scanner.offset();
        let rest: Vec<u8> = (0..=END_MARK_BYTES).map_while(|_| self.scanner.byte().ok()).collect();
        if rest.is_empty() || rest.len() == END_MARK_BYTES && rest.iter().all(u8::is_ascii_hexdigit)
        {
            return Ok(());
        }
        Err(Error::failed("more data follows the end of the snapshot")
            .with_remedy(
                "if this is an append-only file, load it into Redis, and import from there",
            )
            .context(Place::Offset(offset)))
    }

    /// Describes why the item at this offset cannot be read.
    fn damage(&self, offset: u64, what: &str, error: DumpError) -> Error {
        let message = match (self.scanner.failure(), error) {
            (Some(failure), _) => format!("{failure} while {what} was read"),
            (None, DumpError::TooLong) => format!("{what} is too long, so the file is damaged"),
            (None, _) => format!("{what} is malformed, so the file is damaged"),
        };
        Error::failed(message).context(Place::Offset(offset))
    }

    fn key(&mut self, offset: u64, kind: u8) -> Result<Item> {
        let version = self.version;
        if extent::skip_value(&mut &[0_u8; 0][..], kind, version) == Err(DumpError::Type) {
            let cause = match kind {
                opcode::KEY_METADATA => {
                    "the file was saved while a slot was moving; save it again".into()
                }
                _ => format!(
                    "the type {kind} is unknown in RDB version {version}: the file is damaged, or it is \
                     from a newer server than Redis 8.8 or Valkey 9.1"
                ),
            };
            return Err(Error::failed(cause).context(Place::Offset(offset)));
        }
        let key = self.string().map_err(|error| self.damage(offset, "a key", error))?;
        self.value(key.clone(), kind).map_err(|error| {
            self.damage(offset, &format!("the value of the key {}", excerpt(&key)), error)
        })
    }
}

impl<R: Read> Entries for Snapshot<R> {
    fn next(&mut self) -> Result<Option<Entry>> {
        loop {
            let offset = self.scanner.offset();
            let first =
                self.scanner.byte().map_err(|it| self.damage(offset, "the next item", it))?;
            if self.metadata(first).map_err(|it| self.damage(offset, "metadata", it))? {
                continue;
            }
            let (namespace, item) = match first {
                opcode::END => return self.end().map(|()| None),
                opcode::LIBRARY => {
                    let code = self.string().map_err(|it| self.damage(offset, "a library", it))?;
                    (String::new(), Item::Library(code))
                }
                kind => (self.database.to_string(), self.key(offset, kind)?),
            };
            return Ok(Some(Entry { namespace, place: Some(Place::Offset(offset)), item }));
        }
    }

    fn warnings(&self) -> Vec<String> {
        let modules = self.modules.iter().map(|name| {
            format!("the settings and indexes of the module type {name} are not imported")
        });
        let attached = "the data that modules have attached to keys is not imported";
        modules.chain(self.has_key_metadata.then(|| attached.to_owned())).collect()
    }
}

fn skip_numbers(input: &mut impl extent::Input, count: u8) -> Result<(), DumpError> {
    (0..count).try_for_each(|_| extent::number(input).map(drop))
}

/// Describes a value that Moim cannot store, given its type byte and the bytes after it.
pub(in crate::import) fn describe_type(body: &[u8]) -> String {
    match body {
        [MODULE_TYPE, rest @ ..] => {
            let name = extent::number(&mut &*rest).map_or_default(module_name);
            format!("Moim has no modules, and the value has the module type {name}")
        }
        [kind, ..] => format!("Moim cannot store a value of the RDB type {kind}"),
        [] => "the value has no type".to_owned(),
    }
}

/// The id of a module's type has nine letters of six bits each, and then a version of ten bits.
fn module_name(id: u64) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    (0..9).map(|at| char::from(LETTERS[((id >> (58 - 6 * at)) & 63) as usize])).collect()
}
