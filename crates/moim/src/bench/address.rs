//! Parses server addresses of the form `HOST:PORT`. The host is a name or an IP address. Redis writes IPv6 addresses
//! without brackets, so that form is accepted too.

use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::time::Duration;

/// How long one address of several may take to accept a connection.
const PATIENCE: Duration = Duration::from_secs(2);

/// Resolves an address. If a name such as `localhost` has several, the first one that listens is chosen.
pub(super) fn resolve(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.rsplit_once(':')?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    choose((host, port.parse().ok()?).to_socket_addrs().ok()?.collect())
}

/// Returns the first address that accepts a connection. If none does, returns the first, so that its error is reported.
fn choose(found: Vec<SocketAddr>) -> Option<SocketAddr> {
    let first = *found.first()?;
    let accepts = |address: &SocketAddr| TcpStream::connect_timeout(address, PATIENCE).is_ok();
    if found.len() == 1 { Some(first) } else { found.into_iter().find(accepts).or(Some(first)) }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn hosts_are_names_or_addresses() {
        let resolved = |text| resolve(text).map(|address| address.to_string());
        assert_eq!(resolved("127.0.0.1:7001").as_deref(), Some("127.0.0.1:7001"));
        assert_eq!(resolved("[::1]:7001").as_deref(), Some("[::1]:7001"));
        assert_eq!(resolved("::1:7001").as_deref(), Some("[::1]:7001"), "as Redis writes it");
        assert_eq!(resolve("localhost:7001").map(|address| address.port()), Some(7_001));
        assert_eq!(["127.0.0.1", "somewhere", "127.0.0.1:many", ""].map(resolve), [None; 4]);
    }

    #[test]
    fn of_several_addresses_the_one_that_listens_is_taken() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let open = listener.local_addr().unwrap();
        let [closed, other] = [2, 3].map(|last| SocketAddr::from(([127, 0, 0, last], open.port())));
        assert_eq!(choose(vec![closed, open]), Some(open));
        assert_eq!(choose(vec![closed, other]), Some(closed));
        assert_eq!(choose(Vec::new()), None);
    }
}
