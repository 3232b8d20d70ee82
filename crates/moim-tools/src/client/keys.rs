//! `moim keys`: lists the keys of a namespace, page by page.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use moim_api::document::KeysPage;

use super::node::{Call, Node};
use super::path;
use crate::Ended;
use crate::ending::{Ending, Trouble};
use crate::options::{Connection, InNamespace};
use crate::print::{self, Reader};

/// `moim keys`.
#[derive(Debug, Args)]
pub struct Keys {
    /// List only the keys that match this pattern, such as 'user:*'. A * matches any bytes, and a ? matches one byte.
    #[arg(conflicts_with = "prefix")]
    pattern: Option<String>,
    #[command(flatten)]
    namespace: InNamespace,
    /// List only the keys with this prefix.
    #[arg(long, allow_hyphen_values = true)]
    prefix: Option<String>,
    /// Continue from the cursor that an earlier page printed.
    #[arg(long, allow_hyphen_values = true)]
    cursor: Option<String>,
    /// Print one page of about this many keys, and the cursor of the next page.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    limit: Option<u16>,
    #[command(flatten)]
    connection: Connection,
}

impl Keys {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let node = Node::choose(&self.connection)?;
        let limit = self.limit.unwrap_or(1_000).to_string();
        let mut cursor = self.cursor.clone();
        let literal = self.pattern.as_deref().and_then(|pattern| pattern.split(['*', '?']).next());
        loop {
            let parameters = [
                ("prefix", self.prefix.as_deref().or(literal)),
                ("cursor", cursor.as_deref()),
                ("limit", Some(limit.as_str())),
            ];
            let path = path(&[b"keys", self.namespace.namespace.as_bytes()], &parameters);
            let reply = node.call_again(Call { path, ..Call::default() })?;
            let mut page: KeysPage = node.document(&reply)?;
            if let Some(pattern) = self.pattern.as_deref().map(str::as_bytes) {
                page.keys.retain(|key| matches(pattern, key.as_bytes()));
                page.keys_base64
                    .retain(|key| STANDARD.decode(key).map_or(true, |key| matches(pattern, &key)));
            }
            let reader = show(&node, &page)?;
            match page.cursor {
                None => return Ok(Ending::Done),
                Some(_) if reader == Reader::Gone => return Ok(Ending::Done),
                Some(next) if self.limit.is_none() => cursor = Some(next),
                Some(next) => {
                    if !node.json() {
                        print::note(&format!("there may be more: --cursor {next}"));
                    }
                    return Ok(Ending::Done);
                }
            }
        }
    }
}

/// Whether a key matches a pattern with `*` and `?`.
fn matches(pattern: &[u8], key: &[u8]) -> bool {
    let fits = |part: &[u8], bytes: &[u8]| {
        part.len() == bytes.len()
            && part.iter().zip(bytes).all(|(wanted, byte)| wanted == byte || *wanted == b'?')
    };
    let parts: Vec<_> = pattern.split(|byte| *byte == b'*').collect();
    let [first, middle @ .., last] = &parts[..] else { return fits(pattern, key) };
    let Some(end) = key.len().checked_sub(last.len()).filter(|end| *end >= first.len()) else {
        return false;
    };
    let rest = middle.iter().filter(|part| !part.is_empty()).try_fold(
        &key[first.len()..end],
        |rest, part| {
            Some(
                &rest[rest.windows(part.len()).position(|bytes| fits(part, bytes))? + part.len()..],
            )
        },
    );
    rest.is_some() && fits(first, &key[..first.len()]) && fits(last, &key[end..])
}

fn show(node: &Node, page: &KeysPage) -> Result<Reader, Trouble> {
    if node.json() {
        return print::json(page);
    }
    let mut lines = String::new();
    let mut add = |key: &[u8]| {
        lines.push_str(&print::visible(key));
        lines.push('\n');
    };
    for key in &page.keys {
        add(key.as_bytes());
    }
    for key in &page.keys_base64 {
        let bytes = STANDARD.decode(key).map_err(|error| {
            Trouble::failed(format!("the node returned a key that is not valid base64: {error}"))
        })?;
        add(&bytes);
    }
    print::raw(lines.as_bytes())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_pattern_must_cover_the_whole_key() {
        let matches = |pattern: &str| super::matches(pattern.as_bytes(), b"greeting");
        assert_eq!(
            ["*", "gr*", "*ing", "g*e**t?n*g", "gr??ting", "greeting*"].map(matches),
            [true; 6]
        );
        assert_eq!(["", "gr", "*in", "greet*ting", "*t*e*", "greeting?"].map(matches), [false; 6]);
    }
}
