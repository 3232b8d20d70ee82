//! Rows: keys as lines of JSON Lines, CSV or Parquet. An export writes them, and an import reads them.
//!
//! A key has one row for each sibling. Every row has all [`COLUMNS`], and each column has one type and is never null,
//! because query engines infer a file's schema from its first rows. The value of a collection is therefore JSON text
//! inside a string.
//!
//! | file | contents |
//! |---|---|
//! | `collection` | the JSON of a list, set, sorted set or hash |
//! | `stream` | the JSON of a stream |
//! | `large`, `large_reader` | write and read a value that does not fit into memory |
//! | `scanner` | walks over JSON of any length |
//! | `json` | splits JSON without converting its numbers |
//! | `spreadsheet` | keeps a spreadsheet from evaluating or converting a cell |

mod collection;
pub(crate) mod json;
pub(crate) mod large;
mod large_reader;
pub(crate) mod scanner;
pub(crate) mod spreadsheet;
mod stream;
#[cfg(test)]
pub(crate) mod tests;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use moim_api::record::{Bytes, KeyRecord, ValueType, Version};
use moim_commands::Content;

use crate::text::visible;
use crate::{Error, Result, value};

/// The names of the columns, in their order.
pub const COLUMNS: [&str; 8] =
    ["namespace", "key", "type", "value", "expires_ms", "written_ms", "flags", "base64"];

/// The first line of a CSV file. Without the byte order mark, Excel would not read the file as UTF-8.
pub const CSV_HEADER: &str =
    "\u{feff}namespace,key,type,value,expires_ms,written_ms,flags,base64\r\n";

/// One value of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Row {
    /// The name of the namespace.
    pub namespace: String,
    /// The key.
    pub key: String,
    /// The type of the value.
    pub value_type: ValueType,
    /// A string, or the JSON of a collection.
    pub value: String,
    /// The deadline in Unix milliseconds, or 0 if the value never expires.
    pub expires_ms: u64,
    /// When the value was written, in Unix milliseconds.
    pub written_ms: u64,
    /// The flags of a Memcached client.
    pub flags: u32,
    /// The columns that are in base64.
    pub base64: Base64,
}

/// Tells which columns of a row are in base64. Those are the columns that are not UTF-8 or contain a zero byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Base64 {
    /// Whether the key is in base64.
    pub key: bool,
    /// Whether the value is in base64. In a collection, this applies to each name, value, item and member.
    pub value: bool,
}

impl Base64 {
    /// The text of the column `base64`.
    pub fn name(self) -> &'static str {
        match (self.key, self.value) {
            (false, false) => "",
            (true, false) => "key",
            (false, true) => "value",
            (true, true) => "key,value",
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut base64 = Self::default();
        for word in text.split([',', ' ', '[', ']', '"']) {
            match word {
                "key" => base64.key = true,
                "value" => base64.value = true,
                "" => {}
                _ => return None,
            }
        }
        Some(base64)
    }
}

impl Row {
    /// The rows of a record.
    pub fn of(namespace: &str, record: &KeyRecord) -> Result<Vec<Self>> {
        let (key, key_spelling) = Spelling::choose(|spelling| spelling.write(&record.key));
        let row = |version: &Version| -> Result<Self> {
            let content = value::content(record.value_type, &version.value).map_err(|error| {
                let key = visible(&record.key);
                Error::failed(format!("cannot decode the value of the key \"{key}\": {error:?}"))
            })?;
            let (value, spelling) = Spelling::choose(|it| collection::write(&content, it));
            Ok(Self {
                namespace: namespace.to_owned(),
                key: key.clone(),
                value_type: record.value_type,
                value,
                expires_ms: version.expires_ms,
                written_ms: version.written_ms,
                flags: version.flags,
                base64: Base64 {
                    key: key_spelling == Spelling::Base64,
                    value: spelling == Spelling::Base64,
                },
            })
        };
        record.versions.iter().map(row).collect()
    }

    /// Appends the row as a line of JSON Lines.
    pub fn write_json(&self, out: &mut Vec<u8>) {
        let [namespace, key, value] =
            [&self.namespace, &self.key, &self.value].map(|text| json::quoted(text));
        let Self { expires_ms, written_ms, flags, .. } = self;
        let (value_type, base64) = (self.value_type.name(), self.base64.name());
        let line = format!(
            "{{\"namespace\":{namespace},\"key\":{key},\"type\":\"{value_type}\",\"value\":{value},\
             \"expires_ms\":{expires_ms},\"written_ms\":{written_ms},\"flags\":{flags},\
             \"base64\":\"{base64}\"}}\n"
        );
        out.extend_from_slice(line.as_bytes());
    }

    /// Appends the row as a line of CSV.
    pub fn write_csv(&self, out: &mut Vec<u8>) {
        let [namespace, key, value, base64] =
            [&*self.namespace, &self.key, &self.value, self.base64.name()].map(spreadsheet::cell);
        let Self { expires_ms, written_ms, flags, .. } = self;
        let value_type = self.value_type.name();
        let line = format!(
            "{namespace},{key},{value_type},{value},{expires_ms},{written_ms},{flags},{base64}\r\n"
        );
        out.extend_from_slice(line.as_bytes());
    }

    /// Builds a row from the text of its columns. Only `key` and `value` are required. The namespace is empty if the
    /// row names none.
    pub fn parse<'a>(column: impl Fn(&str) -> Option<&'a str>) -> Result<Self, String> {
        let required = |name: &str| {
            column(name).map(str::to_owned).ok_or_else(|| format!("the row has no \"{name}\""))
        };
        let optional = |name: &str| column(name).unwrap_or_default().trim();
        let value_type = match optional("type") {
            "" => ValueType::String,
            name => ValueType::named(&name.to_ascii_lowercase())
                .ok_or_else(|| invalid("type", name, "string, list, set, zset, hash or stream"))?,
        };
        let base64 = Base64::parse(optional("base64"))
            .ok_or_else(|| invalid("base64", optional("base64"), "key, value, both or nothing"))?;
        Ok(Self {
            namespace: optional("namespace").to_owned(),
            key: required("key")?,
            value_type,
            value: required("value")?,
            expires_ms: whole_number("expires_ms", optional("expires_ms"))?,
            written_ms: whole_number("written_ms", optional("written_ms"))?,
            flags: whole_number("flags", optional("flags"))?,
            base64,
        })
    }

    /// Decodes the key and the value.
    pub fn into_content(self) -> Result<(Bytes, Content), String> {
        let key = Spelling::of(self.base64.key).read(self.key)?;
        let content =
            collection::read(self.value_type, self.value, Spelling::of(self.base64.value));
        let name = self.value_type.name();
        Ok((key, content.map_err(|why| format!("the value is not a valid {name}: {why}"))?))
    }
}

fn whole_number<T: std::str::FromStr + Default>(column: &str, text: &str) -> Result<T, String> {
    if text.is_empty() {
        return Ok(T::default());
    }
    text.parse().map_err(|_invalid| {
        let error = invalid(column, text, "a whole number in its range, with all its digits");
        if text.contains("E+") {
            return format!("{error}; a spreadsheet has rounded it, so format the column as text");
        }
        error
    })
}

fn invalid(column: &str, text: &str, expected: &str) -> String {
    format!("\"{column}\" is {}, but it must be {expected}", excerpt(text.as_bytes()))
}

/// The start of a key or a value, in quotes, for a message.
pub(crate) fn excerpt(bytes: &[u8]) -> String {
    const BYTES_MAX: usize = 100;
    match bytes.get(..BYTES_MAX).filter(|_| bytes.len() > BYTES_MAX) {
        Some(start) => format!("\"{}…\"", visible(start)),
        None => format!("\"{}\"", visible(bytes)),
    }
}

/// How the bytes of a column are written as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Spelling {
    Text,
    Base64,
}

impl Spelling {
    fn of(is_base64: bool) -> Self {
        if is_base64 { Self::Base64 } else { Self::Text }
    }

    /// Writes a column as text if possible, and otherwise in base64.
    fn choose(write: impl Fn(Self) -> Option<String>) -> (String, Self) {
        match write(Self::Text) {
            Some(text) => (text, Self::Text),
            None => (write(Self::Base64).expect("base64 can hold any bytes"), Self::Base64),
        }
    }

    /// Returns `None` if the bytes are not text. Spreadsheets and databases drop or reject a zero byte.
    fn write(self, bytes: &[u8]) -> Option<String> {
        match self {
            Self::Text => {
                str::from_utf8(bytes).ok().filter(|_| !bytes.contains(&0)).map(Into::into)
            }
            Self::Base64 => Some(STANDARD.encode(bytes)),
        }
    }

    fn read(self, text: String) -> Result<Bytes, String> {
        match self {
            Self::Text => Ok(text.into()),
            Self::Base64 => STANDARD
                .decode(&text)
                .map(Bytes::from)
                .map_err(|_invalid| format!("{} is not base64", excerpt(text.as_bytes()))),
        }
    }
}
