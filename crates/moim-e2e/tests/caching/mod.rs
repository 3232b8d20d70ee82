//! Client-side caching on real servers: the commands, caches under faults, and the caches of client libraries.

mod client;
mod commands;
mod faults;
mod leases;
mod libraries;

use moim_e2e::Server;

const AVAILABLE: &str = "0";
const CONSISTENT: &str = "9";

fn with_consistent_namespace(server: &mut Server) {
    server.flag("--namespace", format!("{CONSISTENT}:mode=consistent"));
}
