//! `moim user`: lists, creates, changes and deletes users.

use std::convert::Infallible;
use std::ffi::OsString;

use clap::{Args, Subcommand};
use moim_api::client::Method;
use moim_api::document::{self, SECRET_BYTES_MIN, UserRules, Users};

use super::node::{Call, Node};
use crate::Ended;
use crate::ending::Ending;
use crate::options::Connection;
use crate::print;

/// `moim user`.
#[derive(Debug, Args)]
pub struct User {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show all users with their rules.
    List(Connection),
    /// Create a user, and print its random password once. If a rule sets a password, none is generated.
    Create(Change),
    /// Apply rules to a user, on top of the rules that it has.
    Set(Update),
    /// Delete a user, and close its connections on all nodes.
    Delete(Deletion),
}

#[derive(Args)]
struct Change {
    /// The user.
    name: String,
    /// Rules as for ACL SETUSER, such as '~app:*' +@all -@dangerous. Quote the rules that have *, >, <, &, # or |.
    #[arg(value_name = "RULE", value_parser = unescape)]
    rules: Vec<String>,
    #[command(flatten)]
    connection: Connection,
}

impl std::fmt::Debug for Change {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Change").field("name", &self.name).finish_non_exhaustive()
    }
}

#[derive(Debug, Args)]
struct Update {
    #[command(flatten)]
    change: Change,
    /// Change the user even if no user could manage users afterwards.
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
struct Deletion {
    /// The user.
    name: String,
    /// Delete the user even if no user could manage users afterwards.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Puts a space before each rule that begins with `-`, so that it is not taken for short flags. Clap's own support for such
/// values would also take the flags after the rules for rules.
pub fn escape_rules(mut words: Vec<OsString>) -> Vec<OsString> {
    if let [_, command, verb, rest @ ..] = &mut words[..]
        && command == "user"
        && (verb == "create" || verb == "set")
    {
        for word in rest.iter_mut().filter(|word| *word != "-h") {
            if let [b'-', b'@' | b'a'..=b'z' | b'A'..=b'Z', ..] = word.as_encoded_bytes() {
                *word = format!(" {}", word.to_string_lossy()).into();
            }
        }
    }
    words
}

#[expect(clippy::unnecessary_wraps, reason = "clap requires a result")]
fn unescape(rule: &str) -> Result<String, Infallible> {
    Ok(rule.strip_prefix(' ').unwrap_or(rule).to_owned())
}

impl User {
    /// Runs the command.
    pub fn run(self) -> Ended {
        match self.verb {
            Verb::List(connection) => list(&connection),
            Verb::Create(change) => change.apply(Method::POST, false),
            Verb::Set(Update { change, force }) => change.apply(Method::PUT, force),
            Verb::Delete(Deletion { name, force, connection }) => {
                let (node, path) = (Node::choose(&connection)?, path_of(&name, force));
                let reply = node.call(Call { method: Method::DELETE, path, ..Call::default() })?;
                if reply.status == 204 { Ok(Ending::Done) } else { Err(node.refused(&reply)) }
            }
        }
    }
}

fn path_of(name: &str, force: bool) -> String {
    super::path(&[b"users", name.as_bytes()], &[("force", force.then_some("true"))])
}

impl Change {
    fn apply(self, method: Method, force: bool) -> Ended {
        let (node, path) = (Node::choose(&self.connection)?, path_of(&self.name, force));
        if method == Method::PUT {
            // A mistyped name must not create a second user and leave the first one unchanged.
            node.get::<document::User>(&path_of(&self.name, false))?;
        }
        let mut passwords = self.rules.iter().filter_map(|rule| rule.strip_prefix('>'));
        if passwords.any(|password| password.len() < SECRET_BYTES_MIN) {
            print::note(&format!(
                "warning: a password of fewer than {SECRET_BYTES_MIN} bytes can be guessed, also from its hash in a backup"
            ));
        }
        let body = serde_json::to_vec(&UserRules { rules: self.rules }).expect("strings are JSON");
        let reply = node.call(Call { method, path, body, ..Call::default() })?;
        let user: document::User = node.document(&reply)?;
        if node.json() {
            print::json(&user)?;
        } else if let Some(password) = &user.password {
            print::note(&format!("created user '{}'; its password is shown only once:", user.name));
            print::line(password)?;
        } else {
            print::raw(table(&[user]).as_bytes())?;
        }
        Ok(Ending::Done)
    }
}

fn list(connection: &Connection) -> Ended {
    let node = Node::choose(connection)?;
    let found: Users = node.get("/v1/users")?;
    if node.json() {
        print::json(&found)?;
    } else {
        print::raw(table(&found.users).as_bytes())?;
    }
    Ok(Ending::Done)
}

fn table(users: &[document::User]) -> String {
    let mut rows = vec![["user", "state", "passwords", "rules"].map(str::to_owned).to_vec()];
    rows.extend(users.iter().map(|user| {
        vec![
            print::visible(user.name.as_bytes()),
            if user.enabled { "on" } else { "off" }.to_owned(),
            if user.nopass { "nopass".to_owned() } else { user.passwords.to_string() },
            print::visible(user.rules.join(" ").as_bytes()),
        ]
    }));
    print::table(&rows)
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;

    #[test]
    fn rules_may_begin_with_a_hyphen_and_flags_may_follow_them() {
        let line = "moim user set app -@all +get --json -hget -keys --user admin";
        let words = escape_rules(line.split(' ').map(OsString::from).collect());
        let command = User::augment_args(clap::Command::new("user"));
        let matches = command.try_get_matches_from(&words[1..]).unwrap();
        let Verb::Set(Update { change, .. }) = User::from_arg_matches(&matches).unwrap().verb
        else {
            panic!("it is `moim user set`");
        };
        assert_eq!(change.rules, ["-@all", "+get", "-hget", "-keys"]);
        assert!(change.connection.output.json);
        assert_eq!(change.connection.user.as_deref(), Some("admin"));
    }
}
