//! Connects to Moim's Redis port, and reads changed keys from it.

use std::path::Path;
use std::time::Duration;

use moim_api::document::{Namespace, Nodes};
use moim_api::record::{Bytes, KeyRecord};
use moim_core::quorum::Level;

use crate::import::entry::Item;
use crate::import::live::connection::{Connection, Reply};
use crate::import::live::dump::Dump;
use crate::import::live::{Access, Role, Url};
use crate::{Cluster, Error, Interrupt, Result};

/// The codes of Moim's errors after which a read is repeated.
const TEMPORARY: [&str; 6] =
    ["LOADING", "UNAVAILABLE", "TIMEOUT", "NOQUORUM", "OVERLOADED", "NOTREADY"];

const ATTEMPTS_MAX: u32 = 10;
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// Opens two connections to the first server that answers. `chosen` replaces the advertised addresses.
pub(super) fn connect(
    cluster: &Cluster,
    chosen: Option<&str>,
    stop: &Interrupt,
) -> Result<[Connection; 2]> {
    let (mut nodes, access) = cluster.retry(|client| {
        let (address, tls) = (client.address().to_owned(), client.tls().cloned());
        let url = Url {
            address,
            uses_tls: tls.is_some(),
            user: client.user().map(str::to_owned),
            database: None,
        };
        let access =
            Access { url, role: Role::MOIM, password: client.password().map(str::to_owned), tls };
        let mut nodes = client.get::<Nodes>("/v1/nodes".to_owned())?.nodes;
        nodes.retain(|it| client.may_log_in_at(it));
        Ok((nodes, access))
    })?;
    nodes.sort_by_key(|it| (!it.own, it.state != "up"));
    let open = |address: &str| {
        let mut connection = Connection::open(&access, address, stop)?;
        // Seen from this machine, an advertised address can lead to another server, even to the target.
        let node = connection.info("server")?.remove("moim_node");
        if nodes.iter().any(|it| Some(&it.node) == node.as_ref()) {
            return Ok(connection);
        }
        Err(Error::unavailable(format!("the server at {address} is no member of this cluster")))
    };
    let mut addresses: Vec<&str> = nodes.iter().map(|it| it.addresses.redis.as_str()).collect();
    if let Some(chosen) = chosen {
        addresses = vec![chosen];
    }
    let mut first_error = None;
    for address in addresses {
        match open(address).and_then(|first| Ok([first, open(address)?])) {
            Ok(both) => return Ok(both),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    let error = first_error.unwrap_or_else(|| Error::unavailable("the cluster has no members"));
    Err(error.with_remedy("--follow needs Moim's Redis port, which --redis-addr can name"))
}

/// The commands after which reads of a namespace see every write that was acknowledged at its write level.
pub(super) fn selection(policy: &Namespace) -> [Vec<&[u8]>; 2] {
    let level = match policy.w.parse() {
        _ if policy.is_consistent() => "DEFAULT",
        Ok(Level::Quorum | Level::EachQuorum | Level::All) => "QUORUM",
        Ok(Level::Count(count)) if count > policy.n.total() / 2 => "QUORUM",
        Ok(Level::LocalQuorum) => "EACH_QUORUM",
        _ => "ALL",
    };
    [vec![b"SELECT", policy.name.as_bytes()], vec![b"MOIM.LEVEL", b"READ", level.as_bytes()]]
}

/// Describes an error that Moim has returned. Only a missing right is permanent.
pub(super) fn rejected(connection: &Connection, error: &str) -> Error {
    let message = format!("{connection} answered {error}");
    if error.starts_with("NOPERM") { Error::failed(message) } else { Error::unavailable(message) }
}

/// Passes the current value of each key to `emit`. Returns the keys that `DUMP` cannot read, such as those with siblings.
pub(super) fn read(
    connection: &mut Connection,
    policy: &Namespace,
    mut keys: Vec<Bytes>,
    directory: &Path,
    emit: &mut dyn FnMut(Item) -> Result<()>,
) -> Result<Vec<Bytes>> {
    let mut unread = Vec::new();
    for attempt in 1.. {
        let selection = selection(policy);
        for command in &selection {
            connection.queue(command);
        }
        for key in &keys {
            connection.queue(&[b"DUMP", key]);
            connection.queue(&[b"PEXPIRETIME", key]);
        }
        connection.flush()?;
        for _ in &selection {
            if let Reply::Error(error) = connection.receive()? {
                return Err(rejected(connection, &error));
            }
        }
        // If a key changes between its two reads, it is announced and copied again.
        for key in std::mem::take(&mut keys) {
            match (Dump::receive(connection, directory)?, connection.receive()?) {
                (Dump::Reply(Reply::Error(error)), _) | (_, Reply::Error(error)) => {
                    let code = error.split(' ').next().unwrap_or_default();
                    match (TEMPORARY.contains(&code), code) {
                        (true, _) if attempt < ATTEMPTS_MAX => keys.push(key),
                        (true, _) | (_, "NOPERM") => return Err(rejected(connection, &error)),
                        _ => unread.push(key),
                    }
                }
                (Dump::Reply(Reply::Null), _) | (_, Reply::Integer(-2)) => {
                    emit(Item::Record(KeyRecord::deletion(key)))?;
                }
                (dump, Reply::Integer(time)) => {
                    match dump.into_item(key.clone(), u64::try_from(time).unwrap_or(0)) {
                        Some(Item::Unsupported { .. }) | None => unread.push(key),
                        Some(item) => emit(item)?,
                    }
                }
                _ => return Err(connection.unexpected("PEXPIRETIME")),
            }
        }
        if keys.is_empty() {
            break;
        }
        std::thread::sleep(RETRY_PAUSE);
    }
    Ok(unread)
}
