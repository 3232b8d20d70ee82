//! Counts the commands of this node's own clients, for the metrics and the hot keys.
//!
//! Each command counts once, whether it comes alone, in a pipeline or in a transaction. A node that only serves a
//! forwarded request does not count it.

use moim_commands::program::{Access, access_of, keys_of};
use moim_core::NamespaceId;
use moim_protocol::api::Request;
use moim_protocol::target::Target;

use super::NodeState;

impl NodeState {
    /// Counts a client's request. `target` is the request's own key.
    #[inline]
    pub fn count_request(&mut self, request: &Request, target: &Target) {
        match request.action.programs() {
            [] => self.count_command(target, request.action.is_read()),
            [only] if only.code.commands.len() == 1 && !only.is_counted => {
                self.count_command(target, only.access() == Access::Read);
            }
            programs => {
                for program in programs.iter().filter(|it| !it.is_counted) {
                    for command in &program.code.commands {
                        let (key, access) = if program.code.is_transaction {
                            (keys_of(command.borrow()).next(), access_of(command.borrow()))
                        } else {
                            (Some(&*program.keys[0]), program.access())
                        };
                        if let Some(key) = key {
                            self.count_key(request.namespace, key, access == Access::Read);
                        }
                    }
                }
            }
        }
    }

    /// Counts one command for this key.
    #[inline]
    pub fn count_command(&mut self, target: &Target, is_read: bool) {
        self.heat.count(target.namespace, target.key(), target.partition);
        self.add_to_totals(target.namespace, is_read);
    }

    /// The same for a key that is not located yet.
    pub fn count_key(&mut self, namespace: NamespaceId, key: &[u8], is_read: bool) {
        if let Some(partition) = self.placement.partition_of(namespace, key) {
            self.heat.count(namespace, key, partition);
            self.add_to_totals(namespace, is_read);
        }
    }

    #[inline]
    fn add_to_totals(&mut self, namespace: NamespaceId, is_read: bool) {
        *(if is_read { &mut self.stats.reads } else { &mut self.stats.writes }) += 1;
        self.limits.meter(namespace).traffic.requests += 1;
    }
}
