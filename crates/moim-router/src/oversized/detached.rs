//! A private connection for the second attempt of a program.
//!
//! The client's own connection has gone on to later commands, which may have changed its database, levels or user.

use std::rc::Rc;
use std::sync::Arc;

use moim_commands::acl::Permissions;
use moim_commands::program::{Answers, Code, Need, ScriptOptions, ScriptReport};
use moim_commands::{OwnedArguments, Reply};
use moim_core::NamespaceId;
use moim_protocol::Request;
use moim_protocol::tracking::Caller;

use crate::{Client, CommandNumber, Connection, LocalFuture, Routing, Session};

struct Detached {
    routing: Routing,
    client: Rc<dyn Client>,
    permissions: Option<Arc<Permissions>>,
    script_options: Option<Box<ScriptOptions>>,
}

/// Returns a connection with the options that `connection` had when it made this code.
pub(super) fn detach(
    connection: &Connection,
    template: &Request,
    code: &Code,
    has_wide_steps: bool,
) -> Connection {
    let routing = Routing { has_wide_steps, ..Routing::new(&connection.router) };
    let Request { namespace, r: read, w: write, .. } = *template;
    let protocol = code.protocol;
    routing.session.replace(Session { protocol, namespace, read, write, ..Session::default() });
    routing.session.borrow_mut().generations.clone_from(&connection.session.borrow().generations);
    routing.has_long_timeout.set(template.timeout_ms.is_some());
    // This also keeps blocking commands from waiting.
    routing.executing_bytes.set(code.weight());
    let (client, permissions) = (Rc::clone(&connection.client), code.permissions.clone());
    let script_options = code.script_options.clone();
    Connection::of(Rc::new(Detached { routing, client, permissions, script_options }))
}

impl Client for Detached {
    fn routing(&self) -> &Routing {
        &self.routing
    }

    fn fill(&self, _number: CommandNumber, _reply: Reply) {
        unreachable!("a detached connection runs its commands outside the lanes");
    }

    fn wake(&self) {}

    fn is_closing(&self) -> bool {
        false
    }

    fn answer_script(
        self: Rc<Self>,
        namespace: NamespaceId,
        need: Need,
        answers: &mut Answers,
    ) -> LocalFuture<'_, Result<(), Reply>> {
        Rc::clone(&self.client).answer_script(namespace, need, answers)
    }

    fn flush_others(
        self: Rc<Self>,
        namespace: NamespaceId,
    ) -> LocalFuture<'static, Result<(), Reply>> {
        Rc::clone(&self.client).flush_others(namespace)
    }

    fn is_on_cluster_port(&self) -> bool {
        self.client.is_on_cluster_port()
    }

    fn permissions(&self) -> Option<Arc<Permissions>> {
        self.permissions.clone()
    }

    fn script_options(&self) -> Option<Box<ScriptOptions>> {
        self.script_options.clone()
    }

    fn note_script_report(&self, namespace: NamespaceId, report: &ScriptReport) {
        self.client.note_script_report(namespace, report);
    }

    fn caller(&self, commands: &[OwnedArguments], wants_writes: bool) -> Option<Caller> {
        self.client.caller(commands, wants_writes)
    }

    fn skips_own_writes(&self) -> bool {
        self.client.skips_own_writes()
    }

    fn note_failed_request(&self) {
        self.client.note_failed_request();
    }

    fn note_unnamed_writes(&self) {
        self.client.note_unnamed_writes();
    }

    fn count_read(&self, is_hit: bool) {
        self.client.count_read(is_hit);
    }

    fn note_unprotected_watch(&self, namespace: NamespaceId) {
        self.client.note_unprotected_watch(namespace);
    }
}
