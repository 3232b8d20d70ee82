//! `ACL`: shows and changes the cluster's users.

use std::rc::Rc;

use moim_commands::acl::{CATEGORIES, Reason};
use moim_router::failure;
use moim_runtime::identity::{
    ChangeError, DEFAULT_USER, Edit, Editor, Passwords, User, random_password,
};

use super::super::connection::Connection;
use super::super::encode::Reply;
use super::{Call, Decided, Route, access, command_kind, table, wrong_arity};

/// The bits of `ACL GENPASS` by default, and at most.
const PASSWORD_BITS_DEFAULT: usize = 256;
const PASSWORD_BITS_MAX: usize = 4_096;

/// The entries of `ACL LOG` by default.
const LOG_ENTRIES_DEFAULT: usize = 10;

pub(super) fn whoami(call: &Call<'_>) -> Decided {
    Ok(Route::Done(Reply::text(call.connection.session.borrow().user.name.clone())))
}

pub(super) fn cat(call: &Call<'_>) -> Decided {
    let words =
        |words: Vec<&'static str>| Reply::Array(words.into_iter().map(Reply::word).collect());
    match call.len() {
        2 => Ok(Route::Done(words(CATEGORIES.to_vec()))),
        3 => {
            let wanted = call.text(2).to_ascii_lowercase();
            if !CATEGORIES.contains(&wanted.as_str()) {
                return Err(Reply::error(format!("ERR Unknown category '{}'", call.text(2))));
            }
            let within =
                table::listed().filter(|command| command.categories().contains(&wanted.as_str()));
            Ok(Route::Done(words(within.map(|command| command.name).collect())))
        }
        _ => Err(wrong_arity(call.command.name)),
    }
}

fn each_user(call: &Call<'_>, show: impl Fn(&User) -> Vec<u8>) -> Decided {
    let server = call.server();
    let users = server.node.record(|record| server.identity.all(record));
    Ok(Route::Done(Reply::Array(users.iter().map(|user| Reply::Bulk(show(user).into())).collect())))
}

pub(super) fn list(call: &Call<'_>) -> Decided {
    each_user(call, |user| [b"user ", user.name.as_bytes(), b" ", &user.rules()].concat())
}

pub(super) fn users(call: &Call<'_>) -> Decided {
    each_user(call, |user| user.name.clone().into_bytes())
}

pub(super) fn getuser(call: &Call<'_>) -> Decided {
    let Some(user) = call.server().user(call.get(2)) else { return Ok(Route::Done(Reply::Null)) };
    let mut flags = vec![Reply::word(if user.is_enabled { "on" } else { "off" })];
    flags.extend((user.passwords == Passwords::NotNeeded).then(|| Reply::word("nopass")));
    let digests = user.digests().iter().filter(|_| !user.is_default());
    let permissions = &user.permissions;
    let selectors = permissions.selectors().iter().map(|selector| {
        Reply::map([
            ("commands", Reply::text(selector.command_rules())),
            ("keys", Reply::copy(&selector.key_rules())),
            ("channels", Reply::copy(&selector.channel_rules())),
        ])
    });
    let fields = [
        ("flags", Some(Reply::Set(flags))),
        ("passwords", Some(Reply::Array(digests.map(|it| Reply::text(it.to_hex())).collect()))),
        ("commands", Some(Reply::text(permissions.command_rules()))),
        ("keys", Some(Reply::copy(&permissions.key_rules()))),
        ("channels", Some(Reply::copy(&permissions.channel_rules()))),
        ("databases", permissions.namespace_rule().map(Reply::text)),
        ("selectors", Some(Reply::Array(selectors.collect()))),
    ];
    let fields = fields.into_iter().filter_map(|(name, value)| Some((Reply::word(name), value?)));
    Ok(Route::Done(Reply::Map(fields.collect())))
}

pub(super) fn setuser(call: &Call<'_>) -> Decided {
    let (connection, name) = (Rc::clone(call.connection), call.get(2).to_vec());
    // One rule more than the limit is enough for the error.
    let rules: Vec<_> =
        call.arguments.skip(3).take(Edit::RULES_MAX + 1).map(<[u8]>::to_vec).collect();
    Ok(Route::Task(Box::pin(async move {
        edit(&connection, &name, Edit::Set(&rules)).await.map_or_else(|error| error, |_| Reply::OK)
    })))
}

pub(super) fn deluser(call: &Call<'_>) -> Decided {
    if call.arguments.skip(2).any(|name| name == DEFAULT_USER.as_bytes()) {
        return Err(Reply::error("ERR The 'default' user cannot be removed"));
    }
    let connection = Rc::clone(call.connection);
    let arguments = moim_commands::OwnedArguments::copy(call.arguments);
    Ok(Route::Task(Box::pin(async move {
        let mut deleted = 0;
        for name in arguments.borrow().skip(2) {
            match edit(&connection, name, Edit::Delete).await {
                Ok(has_existed) => deleted += i64::from(has_existed),
                Err(error) => return error,
            }
            tokio::task::coop::consume_budget().await;
        }
        Reply::Integer(deleted)
    })))
}

/// Changes a user in the cluster. Returns whether the user existed before.
async fn edit(connection: &Connection, name: &[u8], edit: Edit<'_>) -> Result<bool, Reply> {
    let server = &connection.server;
    let (user, namespace) = {
        let session = connection.session.borrow();
        (Rc::clone(&session.user), connection.namespace())
    };
    let editor = Editor {
        identity: &server.identity,
        handle: server.node.handle(),
        commands: command_kind,
        audit: server.audit(),
        actor: connection.actor(&user, "toplevel"),
        // Redis allows it, and programs rely on that: they turn `default` off before they create the other users.
        allows_lockout: true,
    };
    match editor.edit(name, edit).await {
        Ok(changed) => Ok(changed.before.is_some()),
        Err(ChangeError::Invalid(why) | ChangeError::Refused(why) | ChangeError::Lockout(why)) => {
            Err(Reply::error(format!("ERR {why}")))
        }
        Err(ChangeError::NotReady(why)) => Err(failure::reply(&why, namespace, &server.node)),
        Err(ChangeError::Timeout(why)) => Err(Reply::error(format!("TIMEOUT {why}"))),
    }
}

pub(super) fn dryrun(call: &Call<'_>) -> Decided {
    let user = call.server().user(call.get(2));
    let user =
        user.ok_or_else(|| Reply::error(format!("ERR User '{}' not found", call.text(2))))?;
    let arguments = call.arguments.tail(3);
    let (_, command) = table::find(arguments)
        .map_err(|_unknown| Reply::error(format!("ERR Command '{}' not found", call.text(3))))?;
    if !command.takes(arguments.len()) {
        return Err(wrong_arity(command.name));
    }
    let namespace = call.policy(|policy| policy.name.clone());
    let Err(denial) = user.permissions.check(command, arguments, namespace.as_deref()) else {
        return Ok(Route::Done(Reply::OK));
    };
    let object = String::from_utf8_lossy(&denial.object);
    let is_standalone = call.server().settings.is_standalone(call.connection.port);
    let subject =
        if is_standalone { format!("User {}", user.name) } else { "This user".to_owned() };
    let lacks = |what: String| format!("{subject} has no permissions to {what}");
    Ok(Route::Done(Reply::text(match denial.reason {
        Reason::Command => lacks(format!("run the '{object}' command")),
        Reason::Key => lacks(format!("access the '{object}' key")),
        Reason::Channel => lacks(format!("access the '{object}' channel")),
        Reason::SortOption => lacks(format!("use the {object} option of SORT")),
        Reason::Namespace => {
            format!("User {} has no permissions to access database {object}", user.name)
        }
    })))
}

fn too_many_arguments(call: &Call<'_>) -> Reply {
    Reply::error(format!(
        "ERR unknown subcommand or wrong number of arguments for '{}'. Try ACL HELP.",
        call.text(1)
    ))
}

pub(super) fn genpass(call: &Call<'_>) -> Decided {
    let bits = match call.len() {
        2 => Some(PASSWORD_BITS_DEFAULT),
        3 => usize::try_from(call.integer(2)?).ok(),
        _ => return Err(too_many_arguments(call)),
    };
    let bits = bits.filter(|bits| (1..=PASSWORD_BITS_MAX).contains(bits)).ok_or_else(|| {
        Reply::error(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to \
             {PASSWORD_BITS_MAX}"
        ))
    })?;
    let password = random_password(bits).map_err(|why| Reply::error(format!("ERR {why}")))?;
    Ok(Route::Done(Reply::text(password)))
}

pub(super) fn log(call: &Call<'_>) -> Decided {
    let audit = call.server().audit();
    let count = match call.len() {
        2 => LOG_ENTRIES_DEFAULT,
        3 if call.is(2, "RESET") => {
            audit.clear_entries();
            return Ok(Route::Done(Reply::OK));
        }
        3 => usize::try_from(call.integer(2)?).unwrap_or(0),
        _ => return Err(too_many_arguments(call)),
    };
    let shows_keys = access::may_read_all_keys(call);
    let entries = audit.entries(count).into_iter().map(|entry| {
        let is_hidden = entry.reason == "key" && !shows_keys;
        Reply::map([
            ("count", Reply::count(entry.count)),
            ("reason", Reply::word(entry.reason)),
            ("context", Reply::word(entry.context)),
            (
                "object",
                if is_hidden { Reply::word("(redacted)") } else { Reply::Bulk(entry.object) },
            ),
            ("username", Reply::text(entry.user)),
            ("age-seconds", Reply::Double(entry.last.elapsed().as_secs_f64())),
            ("client-info", Reply::text(entry.client)),
        ])
    });
    Ok(Route::Done(Reply::Array(entries.collect())))
}

pub(super) fn load(_call: &Call<'_>) -> Decided {
    Err(Reply::error(
        "ERR This Redis instance is not configured to use an ACL file. Moim stores its users in the cluster; send each \
         line of the file with ACL SETUSER",
    ))
}
