//! Plays a transcript against a server. A transcript consists of blocks that blank lines separate.
//!
//! | line | meaning |
//! |---|---|
//! | `> text` | a line to send; a block's lines are sent together |
//! | `< text` | a line of the replies, in which `?` stands for any digit |
//! | `redis> WORDS = text` | a Redis command that is sent first, and its reply or error code |
//!
//! `[N]` stands for N letters. `{name}` in a reply remembers a CAS token, which must differ from all other names' tokens.
//! Later lines may use that name.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::{Connection, Reply};

use crate::memcached::client::Client;

type Tokens = BTreeMap<String, String>;

/// Plays the blocks with these clients in turn.
pub(crate) fn play(
    text: &str,
    clients: &mut [Client],
    mut redis: Option<Connection>,
) -> Result<()> {
    let mut tokens = Tokens::new();
    for (number, block) in text.split("\n\n").enumerate() {
        let marked = |mark: &'static str| {
            let lines = block.lines().filter_map(move |line| line.strip_prefix(mark));
            lines.map(|line| line.strip_prefix(' ').unwrap_or(line))
        };
        for line in marked("redis>") {
            call_redis(redis.as_mut().context("this server has no Redis port")?, line)?;
        }
        let requests = marked(">").map(|line| expand(line, &tokens)).collect::<Result<Vec<_>>>()?;
        let replies = clients[number % clients.len()].pipeline(&requests)?;
        let mut is_equal = replies.len() == marked("<").count();
        for (pattern, reply) in marked("<").zip(&replies) {
            remember_token(pattern, reply, &mut tokens);
            is_equal &= expand(pattern, &tokens).is_ok_and(|pattern| matches(&pattern, reply));
        }
        let shown: Vec<_> = replies.iter().map(|reply| format!("{reply:.120}")).collect();
        ensure!(
            is_equal,
            "the block\n{block}\ngot\n{}\nwith the tokens {tokens:?}",
            shown.join("\n")
        );
    }
    Ok(())
}

fn call_redis(redis: &mut Connection, line: &str) -> Result<()> {
    let (command, expected) =
        line.split_once(" = ").map_or((line, None), |(it, reply)| (it, Some(reply)));
    let reply = redis.call(&command.split(' ').collect::<Vec<_>>())?;
    let text = match &reply {
        Reply::Integer(number) => Some(number.to_string()),
        Reply::Status(text) => Some(text.clone()),
        _ => reply.error_code().map(str::to_owned).or_else(|| reply.text()),
    };
    ensure!(text.as_deref() == expected, "{line} got {reply:?}");
    Ok(())
}

/// Replaces `[N]` and `{name}`.
fn expand(line: &str, tokens: &Tokens) -> Result<String> {
    let Some((before, rest)) = line.split_once(['[', '{']) else { return Ok(line.to_owned()) };
    let (name, after) = rest.split_once([']', '}']).context("a bracket is not closed")?;
    let replacement = match (name.parse(), tokens.get(name)) {
        (Ok(letters), _) => "x".repeat(letters),
        (_, Some(token)) => token.clone(),
        _ if line[before.len()..].starts_with('[') => format!("[{name}]"),
        _ => bail!("no reply has had the token {name}"),
    };
    Ok([before, &replacement, &expand(after, tokens)?].concat())
}

/// Remembers the number at the place of a new name, unless another name has it.
fn remember_token(pattern: &str, reply: &str, tokens: &mut Tokens) {
    let Some((before, rest)) = pattern.split_once('{') else { return };
    let name = rest.split('}').next().unwrap_or_default();
    let token: String = reply.chars().skip(before.len()).take_while(char::is_ascii_digit).collect();
    if !token.is_empty() && tokens.values().all(|known| *known != token) {
        tokens.entry(name.to_owned()).or_insert(token);
    }
}

fn matches(pattern: &str, reply: &str) -> bool {
    let fits =
        |(expected, byte): (u8, u8)| expected == byte || expected == b'?' && byte.is_ascii_digit();
    pattern.len() == reply.len() && pattern.bytes().zip(reply.bytes()).all(fits)
}
