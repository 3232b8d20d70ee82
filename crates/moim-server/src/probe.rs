//! Finds out which nodes run at some peer addresses, without linking to them.

use std::rc::Rc;
use std::time::Duration;

use moim_protocol::membership::Hello;
use moim_runtime::links::Links;
use tokio::task::JoinSet;

/// The timeout for one address, including the lookup of its name.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the hellos that arrive in time, each with the address that was dialed. They are not
/// authenticated.
pub(super) async fn hellos(links: &Rc<Links>, addresses: Vec<String>) -> Vec<(String, Hello)> {
    let mut probes = JoinSet::new();
    for address in addresses {
        let links = Rc::clone(links);
        probes.spawn_local(async move {
            let hellos = tokio::time::timeout(TIMEOUT, links.hellos_at(&address)).await;
            (address, hellos.unwrap_or_default())
        });
    }
    let mut all = Vec::new();
    while let Some(probe) = probes.join_next().await {
        let Ok((address, hellos)) = probe else { continue };
        all.extend(hellos.into_iter().map(|hello| (address.clone(), hello)));
    }
    all
}
