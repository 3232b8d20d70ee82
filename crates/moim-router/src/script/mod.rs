//! `EVAL` and its relatives.
//!
//! A script runs in a step at the owner of its keys' slot; a script without keys runs on this node. Each node caches the
//! texts that it has seen. It also stores each new text in a hidden namespace, where the other nodes find it, because a
//! client that has sent a script once expects every node to know it.

mod lexer;
mod library_state;
mod reach;
mod well_known;

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use moim_commands::program::{ScriptCall, keys_of, no_script, sha1_hex};
use moim_commands::{Arguments, OwnedArguments, Reply};
use moim_core::NamespaceId;
use moim_core::maps::SlabMap;
use moim_core::ring::hash_tag;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::namespace::SCRIPTS;
use moim_protocol::{Outcome, Request};

pub use self::library_state::changed_variable;
use self::reach::Reach;
use self::well_known::WELL_KNOWN;
use crate::keyspace::Walk;
use crate::{Call, Connection, Decided, Plan, Role, Route, Router, failure};

/// The most scripts that a node caches. It evicts the oldest first.
const TEXTS_MAX: usize = 2_000;

/// The most bytes of all cached scripts.
const TEXTS_BYTES_MAX: usize = 32 << 20;

/// The most bytes of one script.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// The length of a SHA-1 in hexadecimal digits.
const SHA_DIGITS: usize = 40;

/// The SHA-1 and the text of a script.
pub(crate) type NamedText = (&'static str, &'static str);

/// The texts of scripts by their SHA-1.
#[derive(Debug, Default)]
pub struct Scripts {
    texts: SlabMap<String, Bytes>,
    order: VecDeque<String>,
    bytes: usize,
    /// Whether this node has served `SCRIPT FLUSH`, which also removes the well-known scripts.
    is_flushed: bool,
    /// The keys that scripts can use, by the hash of their SHA-1.
    reaches: SlabMap<u64, Reach>,
}

impl Scripts {
    /// The text of a script, if this node has it.
    pub fn get(&self, sha: &[u8]) -> Option<Bytes> {
        let sha = std::str::from_utf8(sha).ok().filter(|sha| sha.len() == SHA_DIGITS)?;
        let sha = sha.to_ascii_lowercase();
        let well_known = WELL_KNOWN.iter().find(|(known, _)| *known == sha && !self.is_flushed);
        let well_known = well_known.map(|(_, text)| Bytes::from_static(text.as_bytes()));
        well_known.or_else(|| self.texts.get(&sha).cloned())
    }

    fn reach(&mut self, hash: u64, text: &[u8]) -> Reach {
        if self.reaches.len() > TEXTS_MAX {
            self.reaches.clear();
        }
        *self.reaches.entry(hash).or_insert_with(|| Reach::of(text))
    }

    /// Returns the number of cached scripts and their total size.
    pub fn held(&self) -> (usize, usize) {
        (self.texts.len(), self.bytes)
    }

    /// Removes all texts, including the well-known ones.
    pub fn flush(&mut self) {
        *self = Self { is_flushed: true, ..Self::default() };
    }

    fn put(&mut self, text: &[u8]) -> String {
        let sha = sha1_hex(text);
        if self.texts.contains_key(&sha) {
            return sha;
        }
        self.bytes += text.len();
        self.order.push_back(sha.clone());
        self.texts.insert(sha.clone(), Bytes::copy_from_slice(text));
        while self.order.len() > TEXTS_MAX || self.bytes > TEXTS_BYTES_MAX {
            let Some(oldest) = self.order.pop_front() else { break };
            let oldest = self.texts.remove(&oldest);
            self.bytes -= oldest.map_or(0, |text| text.len());
        }
        sha
    }
}

fn check_length(text: &[u8]) -> Result<(), Reply> {
    let bytes = text.len();
    if bytes <= TEXT_BYTES_MAX {
        return Ok(());
    }
    let why = format!("ERR the script has {bytes} bytes, the limit is {TEXT_BYTES_MAX}");
    Err(Reply::error(why))
}

/// `EVAL` or `EVAL_RO` with this text, in place of `EVALSHA` or `EVALSHA_RO`.
pub(crate) fn with_text(arguments: Arguments<'_>, text: &[u8]) -> OwnedArguments {
    let name: &[u8] = if arguments.is(0, "evalsha_ro") { b"eval_ro" } else { b"eval" };
    OwnedArguments::gather([name, text].into_iter().chain(arguments.skip(2)))
}

/// The SHA-1 and text of a script, if the command contains the text.
pub(crate) fn text_of(arguments: Arguments<'_>) -> Option<(String, Bytes)> {
    let has_text = arguments.is(0, "eval") || arguments.is(0, "eval_ro");
    has_text.then(|| (sha1_hex(arguments.get(1)), arguments.bytes(1)))
}

/// Adds a script to those of a program, unless it is among them.
pub(crate) fn add_text(texts: &mut Vec<(String, Bytes)>, text: (String, Bytes)) {
    if texts.iter().all(|(sha, _)| *sha != text.0) {
        texts.push(text);
    }
}

/// The role of a script's calls. If the script can leave its slot, a call may use the keys of any other call.
pub(crate) fn role_of(
    connection: &Connection,
    (sha, text): &(String, Bytes),
    call: Arguments<'_>,
) -> Role {
    let hash = moim_core::fingerprint(sha.as_bytes());
    let stays = match connection.router.scripts.borrow_mut().reach(hash, text) {
        Reach::Named => true,
        Reach::Suffixed if keys_of(call).all(|key| hash_tag(key).len() < key.len()) => true,
        Reach::Suffixed | Reach::Computed => connection.client.is_on_cluster_port(),
        Reach::Listed => false,
    };
    if stays { Role::Script(hash) } else { Role::Ordered }
}

/// The SHA-1 and text of a call's script, if it is in this node's cache.
pub(crate) fn known(router: &Router, call: &ScriptCall<'_>) -> Option<(String, Bytes)> {
    let sha = match call.script.len() {
        SHA_DIGITS if call.by_sha => String::from_utf8_lossy(call.script).to_ascii_lowercase(),
        ..=TEXT_BYTES_MAX if !call.by_sha => sha1_hex(call.script),
        _ => return None,
    };
    let text = router.scripts.borrow().get(sha.as_bytes())?;
    Some((sha, text))
}

/// Returns the SHA-1 and text of a call's script. A new text is compiled and stored, and an unknown SHA-1 is looked up in the
/// cluster.
pub(crate) async fn learn(
    router: &Router,
    arguments: Arguments<'_>,
) -> Result<(String, Bytes), Reply> {
    if ScriptCall::is_script(arguments)
        && text_of(arguments).is_none()
        && arguments.get(1).len() != SHA_DIGITS
    {
        return Err(no_script());
    }
    let call = ScriptCall::parse(arguments)?;
    if let Some(known) = known(router, &call) {
        return Ok(known);
    }
    if call.by_sha {
        fetch(router, call.script).await;
        return known(router, &call).ok_or_else(no_script);
    }
    Ok((save(router, call.script).await?, Bytes::copy_from_slice(call.script)))
}

/// Compiles a script, caches it, and stores it in the cluster. If storing fails, other nodes reply `NOSCRIPT` and clients send
/// the text again.
pub async fn save(router: &Router, text: &[u8]) -> Result<String, Reply> {
    check_length(text)?;
    router.node.compile(text)?;
    let sha = router.scripts.borrow_mut().put(text);
    let put =
        Action::Put { value: router.node.draft(text), expiry: Expiry::Default, context: None };
    drop(router.node.request(shared(&sha, put)).await);
    Ok(sha)
}

/// Returns a request for the script with this SHA-1 in the hidden namespace.
fn shared(sha: &str, action: Action) -> Request {
    let key = Bytes::copy_from_slice(sha.as_bytes());
    Request { namespace: SCRIPTS, key, action, r: None, w: None, timeout_ms: None }
}

/// Fetches and caches a script that was loaded through another node, if it exists.
async fn fetch(router: &Router, sha: &[u8]) {
    let known = router.scripts.borrow().get(sha).is_some();
    let Some(sha) = std::str::from_utf8(sha).ok().filter(|sha| sha.len() == SHA_DIGITS && !known)
    else {
        return;
    };
    let sha = sha.to_ascii_lowercase();
    let Outcome::Found(found) = router.node.request(shared(&sha, Action::Get)).await else {
        return;
    };
    let text = found.versions.first().and_then(|version| version.value());
    if let Some(text) = text.filter(|text| sha1_hex(text) == sha) {
        router.scripts.borrow_mut().put(text);
    }
}

/// The text with this SHA-1, if any node has stored it.
pub async fn find(router: &Router, sha: &[u8]) -> Option<Bytes> {
    fetch(router, sha).await;
    router.scripts.borrow().get(sha)
}

/// A walk over the stored texts.
pub fn walk(router: &Rc<Router>) -> Result<Walk, Reply> {
    Walk::everywhere(router, shared("", Action::Get))
}

/// `EVAL`, `EVALSHA`, `EVAL_RO` and `EVALSHA_RO`.
pub(crate) fn eval(call: &Call<'_>) -> Decided {
    let (connection, command) = (call.connection.clone(), OwnedArguments::copy(call.arguments));
    let script = ScriptCall::parse(call.arguments).ok().filter(|script| script.keys().len() > 0);
    if let Some(text) = script.and_then(|script| known(&connection.router, &script)) {
        return start(&connection, command, text);
    }
    Ok(Route::Task(Box::pin(async move {
        match learn(&connection.router, command.borrow()).await {
            Ok(text) => run(&connection, command, text).await,
            Err(error) => error,
        }
    })))
}

/// Starts a script whose text is known.
pub fn start(connection: &Connection, command: OwnedArguments, text: (String, Bytes)) -> Decided {
    let role = role_of(connection, &text, command.borrow());
    let (plan, connection) = (plan(connection, command, text)?, connection.clone());
    if plan.keys().is_empty() {
        return Ok(Route::Task(Box::pin(async move { plan.run(&connection).await })));
    }
    Ok(Route::One(plan.into_job(role)))
}

/// Runs a script whose text is known, and waits for its reply.
pub(crate) async fn run(
    connection: &Connection,
    command: OwnedArguments,
    text: (String, Bytes),
) -> Reply {
    match plan(connection, command, text) {
        Ok(plan) => plan.run(connection).await,
        Err(error) => error,
    }
}

fn plan(
    connection: &Connection,
    command: OwnedArguments,
    text: (String, Bytes),
) -> Result<Plan, Reply> {
    let template = connection.request(&[], Action::Get);
    if !connection.allows_script(template.namespace, command.borrow()) {
        return Err(cross_slot(connection, template.namespace));
    }
    let plan = Plan::command(connection, &template, command);
    plan.check_keys(connection)?;
    Ok(plan.with_texts(vec![text]))
}

/// The error for a script that names keys of several slots.
pub(crate) fn cross_slot(connection: &Connection, namespace: NamespaceId) -> Reply {
    failure::with_script_remedy(failure::SCRIPT_ACROSS_SLOTS, namespace, &connection.router.node)
}
