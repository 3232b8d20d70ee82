//! `moim get`, `moim put` and `moim del`: read, write and delete one key.

use std::ffi::OsString;
use std::io::Read as _;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use moim_api::client::{Method, is_beyond_copies};
use moim_api::document::{Collection, Namespace, Problem, Sibling, Siblings};
use serde::Serialize;

use super::node::{Call, Node, Reply};
use super::path;
use crate::Ended;
use crate::ending::{Ending, Trouble};
use crate::options::{Connection, InNamespace, Patience, lifetime};
use crate::print;

/// `moim get`.
#[derive(Debug, Args)]
pub struct Get {
    /// The key.
    #[arg(allow_negative_numbers = true)]
    key: OsString,
    #[command(flatten)]
    namespace: InNamespace,
    /// How many replicas must answer, such as 2, QUORUM, ALL or LOCAL_QUORUM. Default: the
    /// namespace's r.
    #[expect(clippy::doc_markdown, reason = "help is plain text")]
    #[arg(long, value_name = "LEVEL")]
    r: Option<String>,
    #[command(flatten)]
    patience: Patience,
    #[command(flatten)]
    connection: Connection,
}

/// `moim put`.
#[derive(Debug, Args)]
pub struct Put {
    /// The key.
    #[arg(allow_negative_numbers = true)]
    key: OsString,
    /// The value, or - to read it from standard input. Put -- before a value that begins with a
    /// minus sign and is not a number.
    #[arg(allow_negative_numbers = true)]
    value: OsString,
    #[command(flatten)]
    namespace: InNamespace,
    /// How many replicas must store the write, such as 2, QUORUM, ALL or LOCAL_QUORUM. Default: the
    /// namespace's w.
    #[expect(clippy::doc_markdown, reason = "help is plain text")]
    #[arg(long, value_name = "LEVEL")]
    w: Option<String>,
    /// The time until the value expires, such as 30m, or never.
    #[arg(long, value_name = "DURATION", value_parser = lifetime, allow_hyphen_values = true)]
    ttl: Option<String>,
    /// Replace exactly the versions that the read which returned this context saw.
    #[arg(long, allow_hyphen_values = true)]
    context: Option<String>,
    #[command(flatten)]
    patience: Patience,
    #[command(flatten)]
    connection: Connection,
}

/// `moim del`.
#[derive(Debug, Args)]
pub struct Del {
    /// The key.
    #[arg(allow_negative_numbers = true)]
    key: OsString,
    #[command(flatten)]
    namespace: InNamespace,
    /// How many replicas must answer if the key is read before it is deleted. Default: the
    /// namespace's r.
    #[arg(long, value_name = "LEVEL")]
    r: Option<String>,
    /// How many replicas must store the deletion. Default: the namespace's w.
    #[arg(long, value_name = "LEVEL")]
    w: Option<String>,
    /// Delete exactly the versions that the read which returned this context saw.
    #[arg(long, allow_hyphen_values = true)]
    context: Option<String>,
    #[command(flatten)]
    patience: Patience,
    #[command(flatten)]
    connection: Connection,
}

/// The output of `get --json`.
#[derive(Serialize)]
struct Found<'a> {
    key: String,
    context: Option<&'a str>,
    siblings: Vec<Sibling>,
}

/// The output of `get --json` for a collection.
#[derive(Serialize)]
struct FoundCollection<'a> {
    key: String,
    context: Option<&'a str>,
    collection: Collection,
}

/// The output of `put --json` and `del --json`.
#[derive(Serialize)]
struct Written<'a> {
    key: String,
    context: Option<&'a str>,
    version: Option<&'a str>,
}

impl Get {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let node = Node::choose(&self.connection)?;
        let parameters = [("r", self.r.as_deref()), ("timeout", self.patience.timeout.as_deref())];
        let path = place(&self.namespace, &self.key, &parameters);
        let reply = node.call_again(Call { path, ..Call::default() })?;
        let is_collection = reply.header("x-moim-type").is_some_and(|kind| kind != "string");
        match reply.status {
            200 if is_collection => collection(&node, &self.key, &reply),
            200 if node.json() => {
                let siblings = vec![single(&reply)];
                let context = reply.header("x-moim-context");
                print::json(&Found { key: shown(&self.key), context, siblings })?;
                Ok(Ending::Done)
            }
            200 => {
                print::raw(&reply.body)?;
                if print::is_terminal() && !reply.body.ends_with(b"\n") {
                    print::raw(b"\n")?;
                }
                Ok(Ending::Done)
            }
            300 => several(&node, &self.key, &reply),
            _ => Err(refused(&node, &self.namespace, &reply)),
        }
    }
}

/// Converts an error response. A level above the namespace's `n` is no temporary failure, but a lack of machines is.
fn refused(node: &Node, namespace: &InNamespace, reply: &Reply) -> Trouble {
    let mut trouble = node.refused(reply);
    let policy =
        || node.get::<Namespace>(&path(&[b"namespaces", namespace.namespace.as_bytes()], &[]));
    if let Ok(problem) = serde_json::from_slice::<Problem>(&reply.body)
        && is_beyond_copies(&problem)
        && policy().is_ok_and(|it| problem.needed > Some(it.next_n.unwrap_or(it.n).total()))
    {
        trouble.ending = Ending::Failed;
    }
    trouble
}

/// Converts a reply with a single value to the form that a sibling has.
fn single(reply: &Reply) -> Sibling {
    let header = |name| reply.header(name).unwrap_or_default();
    let ms = |name| header(name).parse().ok();
    let tag = header("etag").trim_matches('"');
    Sibling {
        value: STANDARD.encode(&reply.body),
        dot: tag.split_once('-').map_or(tag, |(_, dot)| dot).to_owned(),
        version: header("x-moim-version").to_owned(),
        created_ms: ms("x-moim-created").unwrap_or(0),
        written_ms: ms("x-moim-written").unwrap_or(0),
        expires_ms: ms("x-moim-expires"),
    }
}

fn collection(node: &Node, key: &OsString, reply: &Reply) -> Ended {
    let collection: Collection = serde_json::from_slice(&reply.body).map_err(|error| {
        Trouble::failed(format!("{} returned an invalid collection: {error}", node.address()))
    })?;
    if node.json() {
        let context = reply.header("x-moim-context");
        print::json(&FoundCollection { key: shown(key), context, collection })?;
    } else {
        print::json(&collection)?;
    }
    Ok(Ending::Done)
}

fn several(node: &Node, key: &OsString, reply: &Reply) -> Ended {
    let Siblings { context, siblings } = serde_json::from_slice(&reply.body).map_err(|error| {
        Trouble::failed(format!("{} returned an invalid list of siblings: {error}", node.address()))
    })?;
    if node.json() {
        print::json(&Found { key: shown(key), context: Some(&context), siblings })?;
        return Ok(Ending::Siblings);
    }
    for (at, sibling) in (1..).zip(&siblings) {
        let expires = sibling.expires_ms.map_or(String::new(), |ms| format!(", expires {ms}"));
        print::line(&format!(
            "# sibling {at} of {}: version {}, written {}{expires}",
            siblings.len(),
            sibling.version,
            sibling.written_ms
        ))?;
        // A value that is not valid base64 is printed unchanged.
        print::raw(
            &STANDARD.decode(&sibling.value).unwrap_or_else(|_| sibling.value.clone().into_bytes()),
        )?;
        print::raw(b"\n")?;
    }
    print::line(&format!("# context {context}"))?;
    print::note("the key has siblings: merge them and `moim put` the result with --context");
    Ok(Ending::Siblings)
}

impl Put {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let node = Node::choose(&self.connection)?;
        let body = if self.value == "-" {
            let mut bytes = Vec::new();
            let read = std::io::stdin().lock().read_to_end(&mut bytes);
            read.map_err(|error| Trouble::failed(format!("standard input: {error}")))?;
            bytes
        } else {
            self.value.into_vec()
        };
        let parameters = [
            ("w", self.w.as_deref()),
            ("ttl", self.ttl.as_deref()),
            ("timeout", self.patience.timeout.as_deref()),
        ];
        let path = place(&self.namespace, &self.key, &parameters);
        let context = self.context.as_deref();
        written(
            &node,
            &self.namespace,
            &self.key,
            Call { method: Method::PUT, path, context, body, ..Call::default() },
        )
    }
}

impl Del {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let node = Node::choose(&self.connection)?;
        let parameters = [
            ("r", self.r.as_deref()),
            ("w", self.w.as_deref()),
            ("timeout", self.patience.timeout.as_deref()),
        ];
        let path = place(&self.namespace, &self.key, &parameters);
        let context = self.context.as_deref();
        written(
            &node,
            &self.namespace,
            &self.key,
            Call { method: Method::DELETE, path, context, ..Call::default() },
        )
    }
}

fn written(node: &Node, namespace: &InNamespace, key: &OsString, call: Call<'_>) -> Ended {
    let reply = node.call_again(call)?;
    if reply.status != 204 {
        return Err(refused(node, namespace, &reply));
    }
    let (context, version) = (reply.header("x-moim-context"), reply.header("x-moim-version"));
    if node.json() {
        print::json(&Written { key: shown(key), context, version })?;
    } else {
        let row = |name: &str, value: Option<&str>| {
            vec![name.to_owned(), value.unwrap_or("–").to_owned()]
        };
        print::raw(print::table(&[row("version", version), row("context", context)]).as_bytes())?;
    }
    Ok(Ending::Done)
}

fn place(namespace: &InNamespace, key: &OsString, parameters: &[(&str, Option<&str>)]) -> String {
    path(&[b"kv", namespace.namespace.as_bytes(), key.as_bytes()], parameters)
}

fn shown(key: &OsString) -> String {
    String::from_utf8_lossy(key.as_bytes()).into_owned()
}
