//! `OBJECT FREQ`, which `redis-cli --hotkeys` sends for every key.
//!
//! Moim keeps no counter for each key. Every node samples its hottest keys, and this module adds up their request rates.

use std::rc::Rc;
use std::time::{Duration, Instant};

use moim_core::NamespaceId;
use moim_core::maps::SlabMap;
use moim_protocol::api::Action;
use moim_protocol::{Outcome, Request};
use moim_router::answer::mismatch;
use moim_router::failure;

use super::super::encode::Reply;
use super::super::node::ServerNode;
use super::{Call, Decided, Route};

/// How long the rates are reused. Collecting them sends a request to every node.
const REUSED_FOR: Duration = Duration::from_secs(1);

/// The request rates of the cluster's hottest keys.
#[derive(Debug, Default)]
pub(crate) struct HotKeys {
    collected: Option<Instant>,
    /// Thousandths of a request per second, by the fingerprint of the key.
    rates: SlabMap<u64, u64>,
}

impl HotKeys {
    /// Collects the rates if they are too old. A node that does not answer is left out.
    async fn refresh(&mut self, node: &ServerNode, template: Request) -> Result<(), Outcome> {
        if self.collected.is_some_and(|at| at.elapsed() < REUSED_FOR) {
            return Ok(());
        }
        let outcome = node.request(Request { action: Action::Heat, ..template }).await;
        let Outcome::Heat(reports) = outcome else { return Err(outcome) };
        *self = Self { collected: Some(Instant::now()), rates: SlabMap::new() };
        for key in reports.into_iter().filter_map(|(_, report)| report.ok()).flat_map(|it| it.keys)
        {
            let rate = self.rates.entry(key.fingerprint).or_default();
            *rate = rate.saturating_add(key.rate);
        }
        Ok(())
    }

    /// The square root of the requests per second. Redis's counter also grows with the square root of the requests.
    fn frequency(&self, namespace: NamespaceId, key: &[u8]) -> u8 {
        let rate = self.rates.get(&moim_protocol::status::heat::fingerprint(namespace, key));
        u8::try_from(rate.map_or(0, |rate| (rate / 1_000).isqrt())).unwrap_or(u8::MAX)
    }
}

pub(super) fn freq(call: &Call<'_>) -> Decided {
    let request = call.connection.routing.request(call.get(2), Action::Peek);
    let server = Rc::clone(call.server());
    Ok(Route::Task(Box::pin(async move {
        let (node, namespace) = (&server.node, request.namespace);
        let failed = match node.request(request.clone()).await {
            Outcome::Found(found) if found.key_type().is_none() => return Reply::Null,
            Outcome::Found(_) => {
                let mut hot_keys = server.hot_keys.lock().await;
                match hot_keys.refresh(node, request.clone()).await {
                    Ok(()) => return Reply::count(hot_keys.frequency(namespace, &request.key)),
                    Err(outcome) => outcome,
                }
            }
            other => other,
        };
        match failed {
            Outcome::Failed(why) => failure::reply(&why, namespace, node),
            _ => mismatch(),
        }
    })))
}
