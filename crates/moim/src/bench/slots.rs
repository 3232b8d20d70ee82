//! The slot table of a Redis Cluster.
//!
//! The benchmark reads it once, before the load starts. If the cluster changes during the run, `-MOVED` replies count
//! as errors.

use std::io::{self, BufRead, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use moim_api::resp::{Header, put_command, read_line, read_string};
use moim_core::ring::{SLOTS, Slot};
use moim_tools::ending::Trouble;

use super::dialer::Dialer;

/// The timeout for fetching the table.
const PATIENCE: Duration = Duration::from_secs(5);
/// The size limit of a table. That of a thousand nodes has 150 KB.
const TABLE_BYTES_MAX: usize = 4 << 20;

/// For each slot, the number of its master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SlotTable(Vec<usize>);

impl SlotTable {
    /// The number of the master that serves the key.
    pub(crate) fn node(&self, key: &[u8]) -> usize {
        self.0[usize::from(Slot::of_key(key).get())]
    }
}

/// Asks the first node that answers for the masters and their slots.
pub(crate) fn ask(
    dialer: &mut Dialer,
    addresses: &[SocketAddr],
    password: Option<&str>,
) -> Result<(Vec<SocketAddr>, SlotTable), Trouble> {
    let mut why = String::new();
    for address in addresses {
        match fetch(dialer, *address, password, &[b"CLUSTER", b"NODES"]) {
            Ok(text) => {
                return parse(dialer, &text)
                    .map_err(|what| Trouble::failed(format!("{address}: {what}")));
            }
            Err(error) => why = format!("{address}: {}", moim_tls::explain_io(&error)),
        }
    }
    Err(Trouble::failed(format!("CLUSTER NODES was not answered: {why}")))
}

/// Sends a command, and returns its reply as text.
pub(super) fn fetch(
    dialer: &Dialer,
    address: SocketAddr,
    password: Option<&str>,
    command: &[&[u8]],
) -> io::Result<String> {
    let socket = TcpStream::connect_timeout(&address, PATIENCE)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    let mut stream = dialer.wrap(socket)?;
    let mut out = Vec::new();
    if let Some(password) = password {
        put_command(&mut out, &[b"AUTH", password.as_bytes()]);
    }
    put_command(&mut out, command);
    stream.write_all(&out)?;
    let mut input = BufReader::new(stream);
    if password.is_some() {
        read_text(&mut input)?;
    }
    read_text(&mut input)
}

/// Reads a status or a string. Any other reply is an error.
fn read_text(input: &mut dyn BufRead) -> io::Result<String> {
    let (line, text) =
        (read_line(input)?, |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned());
    match Header::parse(&line) {
        Some(Header::Text(status)) => Ok(text(status)),
        Some(Header::Bulk(length @ ..=TABLE_BYTES_MAX)) => Ok(text(&read_string(input, length)?)),
        Some(Header::Bulk(length)) => Err(io::Error::other(format!(
            "the reply has {length} bytes, and the limit is {TABLE_BYTES_MAX}"
        ))),
        _ => Err(io::Error::other(text(&line))),
    }
}

/// Masters and table. A line is `ID HOST:PORT@BUS[,NAME] FLAGS MASTER PING PONG EPOCH LINK SLOT|FROM-TO …`.
fn parse(dialer: &mut Dialer, text: &str) -> Result<(Vec<SocketAddr>, SlotTable), String> {
    let mut masters = Vec::new();
    let mut table = vec![usize::MAX; usize::from(SLOTS)];
    for line in text.lines() {
        let words: Vec<_> = line.split(' ').collect();
        // Migrating slots appear in brackets. Their current master still serves them.
        let ranges = words.iter().skip(8).filter(|word| !word.starts_with('['));
        let mut serves = false;
        for range in ranges {
            let (from, to) = range.split_once('-').unwrap_or((range, range));
            let slots = from.parse::<usize>().ok().zip(to.parse::<usize>().ok());
            let slots = slots.and_then(|(from, to)| table.get_mut(from..=to));
            slots.ok_or_else(|| format!("'{range}' are no slots"))?.fill(masters.len());
            serves = true;
        }
        if serves {
            let address = words[1].split('@').next().unwrap_or_default();
            masters
                .push(dialer.resolve(address).ok_or_else(|| format!("'{address}' is no address"))?);
        }
    }
    match table.iter().position(|&master| master == usize::MAX) {
        Some(slot) => Err(format!("no node serves slot {slot}")),
        None => Ok((masters, SlotTable(table))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<(Vec<SocketAddr>, SlotTable), String> {
        super::parse(&mut Dialer::default(), text)
    }

    #[test]
    fn masters_and_their_slots_are_read() {
        let text = "\
a1 127.0.0.1:7001@17001 myself,master - 0 0 1 connected 0-5460 5462\n\
b2 127.0.0.1:7002@17002,name master - 0 0 2 connected 5461 5463-16383 [93-<-a1]\n\
c3 127.0.0.1:7003@17003 slave a1 0 0 1 connected\n";
        let (masters, table) = parse(text).unwrap();
        assert_eq!(masters, ["127.0.0.1:7001", "127.0.0.1:7002"].map(|text| text.parse().unwrap()));
        assert_eq!((table.0[5460], table.0[5461], table.0[5462], table.0[16383]), (0, 1, 0, 1));
        // "foo" is in slot 12182.
        assert_eq!(table.node(b"foo"), 1);
        let named = "a1 ::1:7001@17001,localhost master - 0 0 1 connected 0-16383\n";
        assert_eq!(parse(named).unwrap().0, ["[::1]:7001".parse().unwrap()]);
    }

    #[test]
    fn an_invalid_slot_table_is_rejected() {
        assert!(parse("a1 127.0.0.1:7001@17001 master - 0 0 1 connected 0-100\n").is_err());
        assert!(parse("a1 127.0.0.1:7001@17001 master - 0 0 1 connected 0-99999\n").is_err());
        assert!(parse("a1 somewhere@1 master - 0 0 1 connected 0-16383\n").is_err());
        assert!(parse("").is_err());
    }

    #[test]
    fn a_bulk_string_is_awaited_whole() {
        let bulk = |text: &str| read_text(&mut BufReader::with_capacity(1, text.as_bytes()));
        assert!(bulk("$5\r\nab").is_err());
        assert_eq!(bulk("$2\r\nab\r\n").unwrap(), "ab");
        assert!(bulk("-ERR no\r\n").is_err());
    }
}
