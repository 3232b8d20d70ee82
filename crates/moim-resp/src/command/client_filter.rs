//! The filters of `CLIENT LIST` and `CLIENT KILL`, as Redis and Valkey have them. Most of them compare a field of the
//! connection's line in `CLIENT LIST`.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use moim_core::NodeId;

use super::super::arguments::Arguments;
use super::super::client_ids::is_of_node;
use super::super::connection::Connection;
use super::super::encode::Reply;
use super::super::number;
use super::{client, syntax_error};

/// The letters of Valkey's client flags.
const FLAGS: &str = "AbBcdeiIMNOPrRStTuUx";

/// Selects the connections that meet all of its conditions.
#[derive(Default)]
pub(super) struct Filter {
    /// The conditions by their option. An option that begins with `not-` is negated.
    conditions: BTreeMap<String, Condition>,
    skips_caller: bool,
}

enum Condition {
    Ids(BTreeSet<u64>),
    IsSubscriber(bool),
    /// The connection is that of a primary or a replica, which Moim does not have.
    IsReplication,
    /// The field that is named like the option has this value.
    Equals(String),
    AtLeast(&'static str, i64),
    HasFlags(String),
    HasIp(String),
    AcceptsRedirects,
}

impl Filter {
    pub(super) fn parse(arguments: Arguments<'_>) -> Result<Self, Reply> {
        let text = |at| String::from_utf8_lossy(arguments.get(at)).into_owned();
        let (is_kill, mut filter) = (arguments.is(1, "KILL"), Self::default());
        if is_kill && arguments.len() == 3 {
            filter.conditions.insert("addr".to_owned(), Condition::Equals(text(2)));
            return Ok(filter);
        }
        filter.skips_caller = is_kill;
        let mut at = 2;
        while at + 1 < arguments.len() {
            let (option, mut values) = (text(at).to_ascii_lowercase(), 1);
            match option.as_str() {
                "skipme" if arguments.is(at + 1, "YES") => filter.skips_caller = true,
                "skipme" if arguments.is(at + 1, "NO") => filter.skips_caller = false,
                "id" | "not-id" => {
                    let ids = leading_ids(arguments.tail(at + 1), is_kill)?;
                    values = ids.len();
                    filter.conditions.insert(option, Condition::Ids(ids.into_iter().collect()));
                }
                _ => {
                    let condition = Condition::parse(&option, text(at + 1))?;
                    filter.conditions.insert(option, condition);
                }
            }
            at += 1 + values;
        }
        if at == arguments.len() { Ok(filter) } else { Err(syntax_error()) }
    }

    /// The names of the users that the filter mentions.
    pub(super) fn users(&self) -> impl Iterator<Item = &str> {
        ["user", "not-user"].into_iter().filter_map(|option| match self.conditions.get(option) {
            Some(Condition::Equals(name)) => Some(name.as_str()),
            _ => None,
        })
    }

    /// Whether the filter names one connection by its address.
    pub(super) fn has_address(&self) -> bool {
        self.conditions.contains_key("addr")
    }

    /// Whether the filter can select a connection of this node.
    pub(super) fn concerns(&self, node: NodeId) -> bool {
        match self.conditions.get("id") {
            Some(Condition::Ids(ids)) => ids.iter().any(|id| is_of_node(*id, node)),
            _ => true,
        }
    }

    /// `caller` is the id of the connection that sent the command, if it is on this node.
    pub(super) fn selects(&self, connection: &Connection, caller: Option<u64>) -> bool {
        if self.skips_caller && caller == Some(connection.id) {
            return false;
        }
        let line = LazyCell::new(|| client::description(connection));
        let field = |name: &str| {
            let value = line.split(' ').find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
            value.unwrap_or_default()
        };
        self.conditions.iter().all(|(option, condition)| {
            let negated = option.strip_prefix("not-");
            let is_met = match condition {
                Condition::Ids(ids) => ids.contains(&connection.id),
                Condition::IsSubscriber(wanted) => connection.is_subscriber() == *wanted,
                Condition::IsReplication => false,
                Condition::Equals(value) => field(negated.unwrap_or(option)) == value,
                Condition::AtLeast(name, least) => {
                    field(name).parse().is_ok_and(|value: i64| value >= *least)
                }
                Condition::HasFlags(flags) => flags.chars().all(|it| field("flags").contains(it)),
                Condition::HasIp(ip) => connection.peer.ip().to_canonical().to_string() == *ip,
                Condition::AcceptsRedirects => connection.session.borrow().marks.accepts_redirects,
            };
            is_met == negated.is_none()
        })
    }
}

/// The ids with which the arguments begin. There must be at least one.
fn leading_ids(arguments: Arguments<'_>, is_kill: bool) -> Result<Vec<u64>, Reply> {
    let numbers = arguments.skip(0).map_while(number::integer);
    let ids: Option<Vec<u64>> =
        numbers.map(|id| u64::try_from(id).ok().filter(|id| *id > 0)).collect();
    let error =
        if is_kill { "ERR client-id should be greater than 0" } else { "ERR Invalid client ID" };
    ids.filter(|ids| !ids.is_empty()).ok_or_else(|| Reply::error(error))
}

impl Condition {
    fn parse(option: &str, value: String) -> Result<Self, Reply> {
        let seconds = || match number::integer(value.as_bytes()) {
            Some(seconds @ 1..) => Ok(seconds),
            Some(_) => Err(Reply::error(format!("ERR {option} should be greater than 0"))),
            None => Err(Reply::error(format!("ERR {option} is not an integer or out of range"))),
        };
        Ok(match option.strip_prefix("not-").unwrap_or(option) {
            _ if option == "maxage" => Self::AtLeast("age", seconds()?),
            _ if option == "idle" => Self::AtLeast("idle", seconds()?),
            "type" => match value.to_ascii_lowercase().as_str() {
                "normal" => Self::IsSubscriber(false),
                "pubsub" => Self::IsSubscriber(true),
                "master" | "primary" | "replica" | "slave" => Self::IsReplication,
                _ => return Err(Reply::error(format!("ERR Unknown client type '{value}'"))),
            },
            "db" if number::integer(value.as_bytes()).is_none_or(|db| db < 0) => {
                return Err(Reply::error("ERR DB is not an integer or out of range"));
            }
            "addr" | "laddr" | "user" | "name" | "lib-name" | "lib-ver" | "db" => {
                Self::Equals(value)
            }
            "ip" => Self::HasIp(value),
            "flags" if value.chars().all(|flag| FLAGS.contains(flag)) => {
                Self::HasFlags(FLAGS.chars().filter(|flag| value.contains(*flag)).collect())
            }
            "capa" if value == "r" => Self::AcceptsRedirects,
            kind @ ("flags" | "capa") => {
                return Err(Reply::error(format!(
                    "ERR Unknown {kind} found in the provided filter: {value}"
                )));
            }
            _ => return Err(syntax_error()),
        })
    }
}
