//! Scripts on all nodes increment a counter and publish its value. Each subscriber must receive consecutive numbers.

use moim_commands::OwnedArguments;
use moim_commands::program::Code;
use moim_protocol::api::Action;
use moim_protocol::program::Program;
use moim_protocol::pubsub::{ChannelEvent, Kind, SubscriberId};

use super::World;
use crate::history::{Key, Use};
use crate::random::Random;

/// The counter, and the channel for its values.
pub(super) const COUNTER: &str = "published";

/// The id of the subscriber on node 0. Other acts use lower ones.
const FIRST_ID: u64 = 1 << 20;

/// Long enough for every reply and every delivery, in microseconds.
pub(super) const DELIVERY_US: u64 = 4_000_000;

pub(super) fn subscriber_on(node: usize) -> SubscriberId {
    SubscriberId(FIRST_ID + node as u64)
}

impl World {
    /// Checks the order on a cluster that is at rest, if its steps are fenced.
    pub(super) fn check_message_order(&mut self, random: &mut Random) -> Result<(), String> {
        if self.plan.shape.w != self.plan.shape.n / 2 + 1 || self.plan.regions() > 1 {
            return Ok(());
        }
        let members = self.members();
        self.subscribe_to_counter(&members);
        self.publish_counts(&members, &[""], random);
        self.run_until(DELIVERY_US, |_| false);
        members.into_iter().try_for_each(|node| self.counts_heard_on(node).map(drop))
    }

    pub(super) fn subscribe_to_counter(&mut self, nodes: &[usize]) {
        for &node in nodes {
            if self.await_listening(node)
                && let Some(running) = &mut self.servers[node].node
            {
                running.subscriptions_mut().subscribe(
                    subscriber_on(node),
                    Kind::Channel,
                    COUNTER.as_bytes(),
                );
            }
        }
    }

    /// Starts 40 scripts that overlap in time. Each also writes a second key, which has one of these suffixes.
    pub(super) fn publish_counts(
        &mut self,
        nodes: &[usize],
        suffixes: &[&str],
        random: &mut Random,
    ) {
        for _ in 0..40 {
            let other = format!("{{{COUNTER}{}}}", random.pick(suffixes));
            let script = format!("incr {other};incr {COUNTER};get {COUNTER};publish {COUNTER} $");
            let code = Code::single(OwnedArguments::of(&["eval", &script, "2", COUNTER, &other]));
            let action = Action::Run(Box::new(Program::of(Code { may_span: true, ..code }, [])));
            self.begin_look(
                *random.pick(nodes),
                &Key::strict(Use::Register, COUNTER),
                action,
                (None, None),
            );
            self.run_until(random.between(0, 2_000), |_| false);
        }
    }

    /// The number of messages that a node's subscriber has received. Fails unless they count from 1.
    pub(super) fn counts_heard_on(&self, node: usize) -> Result<usize, String> {
        let mut heard = 0;
        for event in &self.channel_events {
            if let ChannelEvent::Deliver(message, audiences) = event
                && audiences[0].subscribers.contains(&subscriber_on(node))
            {
                heard += 1;
                if message.payload != heard.to_string() {
                    return Err(format!(
                        "n{node} received {:?} as the count {heard}",
                        message.payload
                    ));
                }
            }
        }
        Ok(heard)
    }
}
