//! `moim dev cut N --from M`: cuts single links, and restores them.
//!
//! Both ends refuse the link, so it stays cut if one of them restarts.

use std::path::Path;

use moim_api::document::Nodes;

use super::play::{CUT_PATIENCE, not_running, tell};
use super::process::Seen;
use super::state::{Home, State};
use crate::ending::{Ending, Trouble};
use crate::{Ended, print};

/// Cuts every link between one of `nodes` and one of `others`.
pub(super) fn cut(data: &Path, nodes: &[u16], others: &[u16]) -> Ended {
    if let Some(number) = nodes.iter().find(|number| others.contains(number)) {
        return Err(Trouble::usage(format!("node {number} is on both sides of the cut")));
    }
    let home = Home::find(data)?;
    let _lock = home.lock()?;
    let mut state = home.state()?;
    for &number in nodes.iter().chain(others) {
        state.plan.check(number)?;
        if state.look(number) != Seen::Running {
            return Err(not_running(number));
        }
    }
    for &one in nodes {
        for &other in others {
            for link in [(one, other), (other, one)] {
                change(&home, &state, link, "cut")?;
                state.cut_links.insert(link);
                home.write(&state)?;
            }
            print::note(&format!(
                "the link between nodes {one} and {other} is cut; `moim dev heal {one}` restores it"
            ));
        }
    }
    Ok(Ending::Done)
}

/// Restores the other ends of the links of a node that has just been healed.
pub(super) fn heal(home: &Home, state: &mut State, number: u16) -> Result<(), Trouble> {
    for &(other, _) in state.cut_links.iter().filter(|link| link.1 == number) {
        match state.look(other) {
            Seen::Running => change(home, state, (other, number), "heal")?,
            Seen::Paused => return Err(not_running(other)),
            Seen::Gone => {}
        }
    }
    state.cut_links.retain(|link| link.0 != number && link.1 != number);
    Ok(())
}

/// Tells the first node of `link` to cut or heal its links to all shards of the second.
fn change(home: &Home, state: &State, link: (u16, u16), verb: &str) -> Result<(), Trouble> {
    let Nodes { nodes } =
        super::tls::client(home, &state.plan, link.0, CUT_PATIENCE)?.get("/v1/nodes")?;
    let address = state.plan.address("http", link.1);
    let mut shards = nodes.iter().filter(|member| member.addresses.http == address);
    shards.try_for_each(|shard| {
        tell(home, state, link.0, &format!("/v1/dev/{verb}?peer={}", shard.node))
    })
}
