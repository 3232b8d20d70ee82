//! Chooses the number of a server's shards, before it creates them.
//!
//! A data directory keeps its number, unless the configuration names another. With `auto`, all founders take the
//! smallest offer. A founder that has created its shards has taken that offer already, so its answer ends the wait. A joiner
//! takes no more shards than a member has.

use std::rc::Rc;
use std::time::Duration;

use moim_protocol::wire::ShardCount;
use moim_runtime::config::{Config, NodeConfig};
use moim_runtime::handle::NodeHandle;
use moim_runtime::links::{Links, ask_shards, tell_shards};
use moim_runtime::log_limit::LogLimit;
use moim_runtime::net::{Protocol, Stream, accept_forever};
use tokio::task::{JoinSet, LocalSet, spawn_local};
use tokio::time::sleep;
use tracing::info;

use super::error::ServerError;
use super::home::Home;
use super::listeners;

/// The pause between two rounds of questions.
const ASK_PAUSE: Duration = Duration::from_millis(200);

/// The interval at which a founding that has not ended is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Sets the number of shards. With `auto`, it may wait for other servers.
pub(super) fn settle(config: &mut Config) -> Result<(), ServerError> {
    let node = &config.node;
    let is_given = config.is_explicit("node.shards") && !node.chooses_shards;
    let shards = match if is_given { None } else { Home::stored_shards(&node.data_dir)? } {
        Some(stored) => stored,
        None if node.chooses_shards => agree(node)?,
        None => node.shards,
    };
    Ok(config.settle_shards(shards)?)
}

fn agree(node: &NodeConfig) -> Result<u32, ServerError> {
    let offer = node.offered_shards();
    let founders = node.founding_servers().into_iter().map(|(address, _)| address).collect();
    let is_joiner = !node.join.is_empty();
    let addresses: Vec<String> =
        if is_joiner { node.hosts().unwrap_or_default() } else { founders };
    // No answer could lower an offer of one, and the others will hear it from the running node.
    if offer == 1 || addresses.is_empty() {
        return Ok(offer);
    }
    let listener = (!is_joiner)
        .then(|| listeners::listen("node.listen_peer", node.listen_peer))
        .transpose()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(|error| ServerError::System { what: "start the event loop", error })?;
    let shards = LocalSet::new().block_on(&runtime, async {
        if let Some((listener, _)) = listener {
            let count =
                ShardCount { shards: u8::try_from(offer).unwrap_or(u8::MAX), is_final: false };
            spawn_local(accept_forever(
                listeners::adopt(listener)?,
                Protocol::Peer,
                move |socket| {
                    spawn_local(async move { tell_shards(&mut Stream::from(socket), count).await });
                },
            ));
        }
        Ok::<_, ServerError>(offer.min(await_limit(&addresses, is_joiner).await))
    })?;
    // A lookup of a name may still hang.
    runtime.shutdown_background();
    info!(offer, shards, "chose the number of shards");
    Ok(shards)
}

/// Asks the other servers until their answers limit the number of shards.
async fn await_limit(addresses: &[String], is_joiner: bool) -> u32 {
    let mut log = LogLimit::default();
    loop {
        let (mut counts, mut silent) = (Vec::new(), Vec::new());
        for (address, answers) in ask_all(addresses).await {
            if answers.is_empty() {
                silent.push(address);
            }
            counts.extend(answers);
        }
        if let Some(limit) = limit_of(&counts, is_joiner, silent.is_empty()) {
            return limit.into();
        }
        if log.admits("shards", "waiting") {
            info!(
                silent = silent.join(","),
                "waiting for the other servers, to choose the number of shards"
            );
        }
        sleep(ASK_PAUSE).await;
    }
}

/// Returns the most shards that the answers allow, or `None` if the server must wait.
fn limit_of(counts: &[ShardCount], is_joiner: bool, have_all_answered: bool) -> Option<u8> {
    let of_running = counts.iter().filter(|it| it.is_final).map(|it| it.shards).max();
    if is_joiner {
        return of_running;
    }
    counts.iter().map(|it| it.shards).min().filter(|_| have_all_answered || of_running.is_some())
}

async fn ask_all(addresses: &[String]) -> Vec<(String, Vec<ShardCount>)> {
    let mut questions = JoinSet::new();
    for address in addresses.iter().cloned() {
        questions.spawn_local(async move {
            let answers = ask_shards(&address).await;
            (address, answers)
        });
    }
    questions.join_all().await
}

/// Names the founders' numbers of shards while they differ from the expected ones, and so block the founding.
pub(super) async fn check_founders(
    handle: NodeHandle,
    links: Rc<Links>,
    expected: Vec<(String, u32)>,
) {
    let addresses: Vec<_> = expected.iter().map(|it| it.0.clone()).collect();
    loop {
        sleep(CHECK_INTERVAL).await;
        if handle.view(|node| node.record().is_some()) {
            return;
        }
        let answers = ask_all(&addresses).await;
        let found = |(address, expected): &(String, u32)| match answers
            .iter()
            .find(|it| it.0 == *address)
            .map(|it| &it.1[..])
        {
            Some([count, ..]) if count.is_final => (address.clone(), count.shards.into()),
            _ => (address.clone(), *expected),
        };
        let found: Vec<_> = expected.iter().map(found).collect();
        if found != expected {
            links.report("all founders", &describe(&found));
        }
    }
}

fn describe(founders: &[(String, u32)]) -> String {
    let range = |(address, shards): &(String, u32)| {
        let first: u32 = address.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(0);
        format!("{address}-{}", first + shards - 1)
    };
    let numbers: Vec<_> =
        founders.iter().map(|(address, shards)| format!("{address} has {shards}")).collect();
    let ranges: Vec<_> = founders.iter().map(range).collect();
    format!(
        "they have different numbers of shards ({}). Stop all founders, and start them with the same node.shards and empty data \
         directories, or keep their numbers with --found {}",
        numbers.join(", "),
        ranges.join(",")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn founders_wait_for_all_offers_and_a_joiner_waits_for_a_running_server() {
        let [offer, running] =
            [false, true].map(|is_final| move |shards| ShardCount { shards, is_final });
        assert_eq!(limit_of(&[offer(8), offer(4)], false, false), None);
        assert_eq!(limit_of(&[offer(8), offer(4)], false, true), Some(4));
        assert_eq!(limit_of(&[offer(8), running(4)], false, false), Some(4));
        assert_eq!(limit_of(&[offer(4)], true, true), None);
        assert_eq!(limit_of(&[running(4), running(8)], true, false), Some(8));
    }
}
