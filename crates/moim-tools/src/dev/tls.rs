//! `moim dev --tls`: the certificates of a development cluster, in the directory `tls` of its home.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use moim_tls::issue::{self, AUTHORITY, Authority, Holder, NODE};

use super::plan::Plan;
use super::state::Home;
use crate::client::node::Node;
use crate::ending::Trouble;

/// The lifetime of the nodes' certificate, which is renewed whenever the cluster starts.
const DAYS: u32 = 365;

fn directory(home: &Home) -> PathBuf {
    home.directory().join("tls")
}

/// The file that clients must trust.
pub(super) fn authority(home: &Home) -> PathBuf {
    issue::paths(&directory(home), AUTHORITY).0
}

/// Issues the nodes' certificate. An existing authority is kept, so that clients go on trusting it.
pub(super) fn prepare(home: &Home) -> Result<(), Trouble> {
    let hosts = ["127.0.0.1", "localhost"].map(str::to_owned);
    let authority = Authority::open(&directory(home)).map_err(Trouble::failed)?;
    authority
        .issue(Holder::Node(&hosts), issue::days_from_now(DAYS))
        .map(drop)
        .map_err(Trouble::failed)
}

/// The TLS flags of a server.
pub(super) fn server_flags(home: &Home, plan: &Plan) -> Vec<OsString> {
    if !plan.tls {
        return Vec::new();
    }
    let (certificate, key) = issue::paths(&directory(home), NODE);
    let flags = [("--tls-cert", certificate), ("--tls-key", key), ("--tls-ca", authority(home))];
    flags.into_iter().flat_map(|(flag, path)| [flag.into(), path.into()]).collect()
}

/// Returns a client of a node, with TLS if the cluster uses it.
pub(super) fn client(
    home: &Home,
    plan: &Plan,
    number: u16,
    timeout: Duration,
) -> Result<Node, Trouble> {
    let config = plan.tls.then(|| moim_tls::client_config(Some(&authority(home)), None));
    let config = config.transpose().map_err(Trouble::failed)?;
    Ok(Node::at(plan.address("http", number), timeout).with_tls(config))
}
