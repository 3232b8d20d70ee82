//! Applies a user's rules to a connection: to each command, and to its subscriptions when the user changes.

use std::rc::Rc;

use moim_commands::acl::{Denial, Reason, Rights};
use moim_core::NamespaceId;
use moim_protocol::pubsub::{Kind, SubscriberId};
use moim_router::failure::namespace_name;
use moim_runtime::audit::Actor;
use moim_runtime::identity::{LoginError, User};

use super::super::arguments::{Arguments, OwnedArguments};
use super::super::connection::{Closing, Connection};
use super::super::encode::Reply;
use super::super::redis_server::RedisServer;
use super::super::settings::Port;
use super::{Call, Command, Decided, client, table};

/// Checks a command for a user in the connection's namespace.
pub(super) fn check(
    connection: &Connection,
    command: &Command,
    arguments: Arguments<'_>,
) -> Result<(), Denial> {
    let known = connection.routing.session.borrow().known_namespace();
    connection.server.node.namespaces(|all| {
        let namespace = known.and_then(|id| all.get(id)).map(|it| it.name.as_str());
        connection.session.borrow().user.permissions.check(command, arguments, namespace)
    })
}

/// Whether an administrative command may show its user the names of any keys.
pub(super) fn may_read_all_keys(call: &Call<'_>) -> bool {
    let permissions = &call.connection.session.borrow().user.permissions;
    permissions.check_namespace(b"*").is_ok()
        && permissions.rule_sets().any(|set| {
            set.check_administrative_command(call.command.name).is_ok()
                && set.covers_all_keys(Rights::READ)
        })
}

/// Checks a command again that was queued or has waited.
pub(crate) fn recheck(connection: &Connection, arguments: Arguments<'_>) -> Result<(), Denial> {
    let session = connection.session.borrow();
    if !session.user.is_restricted {
        return Ok(());
    }
    let Ok((_, command)) = table::find(arguments) else { return Ok(()) };
    check(connection, command, arguments)
}

/// Checks a Memcached command by the Redis command that it counts as, and logs a denial.
pub(crate) fn check_for_memcached(connection: &Connection, words: &[&[u8]]) -> Result<(), Reply> {
    if !connection.session.borrow().user.is_restricted {
        return Ok(());
    }
    let arguments = OwnedArguments::of(words);
    let (_, command) = table::find(arguments.borrow())?;
    let checked = check(connection, command, arguments.borrow());
    checked.map_err(|denial| deny(connection, command, &denial))
}

/// Checks and runs the Redis command that a Memcached command stands for.
pub(crate) fn run_for_memcached(connection: &Rc<Connection>, words: &[&str]) -> Decided {
    let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    check_for_memcached(connection, &words)?;
    let arguments = OwnedArguments::of(&words);
    let (_, command) = table::find(arguments.borrow())?;
    Ok(Call { command, arguments: arguments.borrow(), connection }.run())
}

/// Logs a command that is denied on arrival, and returns its reply. An open transaction can no longer run.
pub(super) fn deny(connection: &Connection, command: &Command, denial: &Denial) -> Reply {
    let is_queuing = connection.routing.session.borrow().transaction.is_some();
    connection.note_denial(if is_queuing { "multi" } else { "toplevel" }, command.name, denial);
    if command.name == "exec" {
        connection.routing.forget_kept();
        return Reply::error(format!(
            "EXECABORT Transaction discarded because of: {}",
            connection.denial_error(denial)
        ));
    }
    connection.routing.session.borrow_mut().break_transaction();
    Reply::error(connection.denial_error(denial))
}

/// Logs a command that is checked again by `EXEC` and denied, and returns its reply.
pub(crate) fn deny_queued(connection: &Connection, command: &Command, denial: &Denial) -> Reply {
    connection.note_denial("multi", command.name, denial);
    let reason = match denial.reason {
        Reason::Command => "no permission to execute the command or subcommand",
        Reason::Key => "no permission to touch the specified keys",
        Reason::Channel => "no permission to access one of the channels used as arguments",
        Reason::Namespace | Reason::SortOption => return Reply::error(denial.error()),
    };
    Reply::error(format!(
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command \
         is no longer allowed for the following reason: {reason}"
    ))
}

/// Logs a `FLUSHDB`.
pub(crate) fn note_flush(connection: &Connection, namespace: NamespaceId) {
    let session = connection.session.borrow();
    let name = namespace_name(namespace, &connection.server.node);
    let action = format!("runs FLUSHDB in namespace '{name}'");
    connection.server.audit().action(connection.actor(&session.user, "toplevel"), &action);
}

/// Logs a command that deletes many keys, or that changes the server or other connections. Its arguments are left out.
pub(super) fn note_action(call: &Call<'_>) {
    let session = call.connection.session.borrow();
    let name = call.command.name;
    let action = match name {
        "flushdb" => return note_flush(call.connection, call.connection.namespace()),
        "acl|log" if call.is(2, "RESET") => "runs ACL LOG RESET".to_owned(),
        "flushall" | "swapdb" | "script|flush" | "config|set" | "config|resetstat"
        | "client|kill" | "client|pause" | "client|unpause" | "client|unblock"
        | "slowlog|reset" | "commandlog|reset" | "monitor" => {
            format!("runs {}", spelled(name))
        }
        _ => return,
    };
    call.server().audit().action(call.connection.actor(&session.user, "toplevel"), &action);
}

fn spelled(command: &str) -> String {
    command.to_ascii_uppercase().replace('|', " ")
}

impl Connection {
    pub(super) fn actor<'a>(&self, user: &'a User, context: &'static str) -> Actor<'a> {
        Actor {
            user: Some(&user.name),
            address: self.peer.ip(),
            context: self.audit_context(context),
        }
    }

    /// The name of a restricted user, if its denials have the wording of Redis 8.
    pub(crate) fn user_in_denials(&self) -> Option<String> {
        let user = &self.session.borrow().user;
        (user.is_restricted && self.server.settings.is_standalone(self.port))
            .then(|| user.name.clone())
    }

    fn denial_error(&self, denial: &Denial) -> String {
        let cause = self.user_in_denials().and_then(|user| denial.cause_in_redis_8(&user));
        cause.map_or_else(|| denial.error(), |cause| format!("NOPERM {cause}"))
    }

    fn audit_context(&self, of_redis: &'static str) -> &'static str {
        if self.port == Port::Memcached { "memcached" } else { of_redis }
    }

    /// Makes the connection a user's, if the password is right.
    pub(crate) fn log_in(&self, name: &[u8], password: &[u8]) -> Result<(), LoginError> {
        let server = &self.server;
        match server.node.record(|record| server.identity.log_in(record, name, password)) {
            Ok(user) => {
                self.session.borrow_mut().admitted = true;
                self.set_user(user, Closing::AfterReplies);
                Ok(())
            }
            Err(error) => {
                if let LoginError::Rejected(user) = &error {
                    server.count(|stats| stats.login_failures += 1);
                    let (user, address) = (user.as_deref(), self.peer.ip());
                    let actor = Actor { user, address, context: self.audit_context("toplevel") };
                    server.audit().failed_login(actor, client::description(self));
                }
                Err(error)
            }
        }
    }

    /// Replaces the connection's user. As in Redis, a subscriber that may no longer use one of its channels is closed.
    fn set_user(&self, user: Rc<User>, closing: Closing) {
        let is_forbidden = |kind| {
            let id = SubscriberId(self.id);
            let names = self.server.node.subscriptions(|all| all.names_of(id, kind));
            names.iter().any(|name| {
                let mut sets = user.permissions.rule_sets();
                sets.all(|set| set.check_channel(name, kind == Kind::Pattern).is_err())
            })
        };
        if user.is_restricted && self.is_subscriber() && Kind::ALL.into_iter().any(is_forbidden) {
            self.unsubscribe_all();
            self.close(closing);
        }
        // The new rules may hide the changes of keys that the client has cached.
        if !Rc::ptr_eq(&self.session.borrow().user, &user) {
            self.invalidate_all();
        }
        self.session.borrow_mut().user = user;
        self.has_new_rules.set(true);
        self.wake();
    }

    /// The reply for a blocked command, if the user's rules have changed and now forbid it.
    pub(crate) fn recheck_blocked(&self, command: Arguments<'_>) -> Option<Reply> {
        let denial = self.has_new_rules.take().then(|| recheck(self, command).err())??;
        self.note_denial("toplevel", self.seen.command.get(), &denial);
        Some(Reply::error(self.denial_error(&denial)))
    }

    /// Counts and logs a denied command. A script's command is not known here, so its name is empty.
    pub(crate) fn note_denial(&self, context: &'static str, command: &str, denial: &Denial) {
        self.server.count(|stats| stats.denials.count(denial.reason));
        let request = if command.is_empty() { "a command".to_owned() } else { spelled(command) };
        let (session, client) = (self.session.borrow(), client::description(self));
        self.server.audit().denial(self.actor(&session.user, context), &request, denial, client);
    }
}

impl RedisServer {
    /// The user of a connection that has not logged in.
    pub(crate) fn default_user(&self) -> Rc<User> {
        self.node.record(|record| self.identity.default_user(record))
    }

    /// The user with this name.
    pub(super) fn user(&self, name: &[u8]) -> Option<Rc<User>> {
        self.node.record(|record| self.identity.find(record, name))
    }

    /// Gives all connections their users' current rules, and closes those of deleted users. Called for each new record.
    pub(crate) fn refresh_users(&self) {
        let is_first_record = !self.has_record.replace(true);
        self.each(|connection| {
            let session = connection.session.borrow();
            let (old, is_admitted) = (Rc::clone(&session.user), session.admitted);
            drop(session);
            // A client that deletes or restricts its own user still gets the reply.
            let is_editor = matches!(connection.seen.command.get(), "acl|setuser" | "acl|deluser");
            let closing = if is_editor { Closing::AfterReplies } else { Closing::Now };
            match self.user(old.name.as_bytes()).filter(|new| new.created == old.created) {
                Some(new) if Rc::ptr_eq(&new, &old) => {}
                // Without a record, this node could not know that `default` is off.
                Some(new) if is_first_record && is_admitted && !new.is_enabled => {
                    connection.close(closing);
                }
                Some(new) => connection.set_user(new, closing),
                None => connection.close(closing),
            }
        });
    }
}
