//! `CLIENT TRACKING`, `CLIENT CACHING`, `CLIENT TRACKINGINFO` and `CLIENT GETREDIR`. See [`crate::tracking`].

use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use moim_router::failure;

use super::{Call, Decided, Route, syntax_error};
use crate::connection::Connection;
use crate::encode::Reply;
use crate::tracking::{Mode, Options};

/// The most prefixes of one connection.
const PREFIXES_MAX: usize = 256;

/// The most bytes of one connection's prefixes together.
const PREFIX_BYTES_MAX: usize = 16 << 10;

/// The options of `CLIENT TRACKING` before they are checked.
#[derive(Default)]
struct Given<'a> {
    modes: Vec<Mode>,
    prefixes: Vec<&'a [u8]>,
    skips_own_writes: bool,
    knows_deadlines: bool,
    only: Option<moim_core::NamespaceId>,
    redirect: Option<u64>,
}

impl<'a> Given<'a> {
    fn parse(call: &Call<'a>) -> Result<Self, Reply> {
        let (mut given, mut places) = (Self::default(), 3..call.len());
        while let Some(at) = places.next() {
            let mut value_at = || places.next().ok_or_else(syntax_error);
            match call.get(at).to_ascii_uppercase().as_slice() {
                b"BCAST" => given.modes.push(Mode::Broadcast),
                b"OPTIN" => given.modes.push(Mode::OptIn),
                b"OPTOUT" => given.modes.push(Mode::OptOut),
                b"NOLOOP" => given.skips_own_writes = true,
                b"OWNEXPIRY" => given.knows_deadlines = true,
                b"ONEDB" => {
                    given.only =
                        Some(call.connection.routing.origin_of(call.connection.namespace()));
                }
                b"PREFIX" => given.prefixes.push(call.get(value_at()?)),
                b"REDIRECT" => {
                    if given.redirect.replace(call.integer(value_at()?)?.cast_unsigned()).is_some()
                    {
                        return Err(Reply::error(
                            "ERR A client can only redirect to a single other client",
                        ));
                    }
                }
                _ => return Err(syntax_error()),
            }
        }
        Ok(given)
    }

    fn mode(&self, old: Option<Mode>) -> Result<Mode, Reply> {
        let has = |mode| self.modes.contains(&mode);
        let is_broadcast = has(Mode::Broadcast);
        let no_switch = |what| {
            Reply::error(format!(
                "ERR You can't switch {what} before disabling tracking for this client, and then re-enabling it with \
                 a different mode."
            ))
        };
        if !is_broadcast && !self.prefixes.is_empty() {
            return Err(Reply::error("ERR PREFIX option requires BCAST mode to be enabled"));
        }
        if old.is_some_and(|old| (old == Mode::Broadcast) != is_broadcast) {
            return Err(no_switch("BCAST mode on/off"));
        }
        match (has(Mode::OptIn), has(Mode::OptOut), old) {
            (true, _, _) | (_, true, _) if is_broadcast => {
                Err(Reply::error("ERR OPTIN and OPTOUT are not compatible with BCAST"))
            }
            (true, true, _) => Err(Reply::error("ERR You can't use both OPTIN and OPTOUT")),
            (true, _, Some(Mode::OptOut)) | (_, true, Some(Mode::OptIn)) => {
                Err(no_switch("OPTIN/OPTOUT mode"))
            }
            _ => Ok(self.modes.first().copied().unwrap_or(Mode::Reads)),
        }
    }

    fn check_prefixes(&self, old: &BTreeSet<Bytes>) -> Result<(), Reply> {
        let lengths = old.iter().map(Bytes::len).chain(self.prefixes.iter().map(|it| it.len()));
        if old.len() + self.prefixes.len() > PREFIXES_MAX
            || lengths.sum::<usize>() > PREFIX_BYTES_MAX
        {
            return Err(Reply::error(format!(
                "ERR a connection may track {PREFIXES_MAX} prefixes with {PREFIX_BYTES_MAX} bytes in total; use \
                 fewer and shorter prefixes"
            )));
        }
        for (at, prefix) in self.prefixes.iter().enumerate() {
            let later = self.prefixes[at + 1..].iter().map(|it| ("another provided", *it));
            let mut others = old.iter().map(|it| ("an existing", &**it)).chain(later);
            if let Some((which, other)) =
                others.find(|(_, it)| it.starts_with(prefix) || prefix.starts_with(it))
            {
                let [prefix, other] = [*prefix, other].map(String::from_utf8_lossy);
                return Err(Reply::error(format!(
                    "ERR Prefix '{prefix}' overlaps with {which} prefix '{other}'. Prefixes for a single client must \
                     not overlap."
                )));
            }
        }
        Ok(())
    }

    /// Checks the options, and combines them with the connection's current ones.
    fn into_options(self, old: Option<&Options>) -> Result<Options, Reply> {
        let mode = self.mode(old.map(|old| old.mode))?;
        let mut prefixes = old.map_or_default(|old| old.prefixes.clone());
        self.check_prefixes(&prefixes)?;
        if mode == Mode::Broadcast && self.prefixes.is_empty() {
            prefixes.insert(Bytes::new());
        }
        prefixes.extend(self.prefixes.into_iter().map(Bytes::copy_from_slice));
        Ok(Options {
            mode,
            prefixes,
            skips_own_writes: self.skips_own_writes,
            knows_deadlines: self.knows_deadlines,
            only: self.only,
            redirect: self.redirect,
        })
    }
}

/// `CLIENT TRACKING ON | OFF [REDIRECT id] [PREFIX prefix…] [BCAST] [OPTIN] [OPTOUT] [NOLOOP] [OWNEXPIRY] [ONEDB]`.
pub(super) fn tracking(call: &Call<'_>) -> Decided {
    let (given, connection) = (Given::parse(call)?, Rc::clone(call.connection));
    if call.is(2, "OFF") {
        connection.stop_tracking();
        return Ok(Route::Done(Reply::OK));
    }
    if !call.is(2, "ON") {
        return Err(syntax_error());
    }
    let options = given.into_options(connection.tracker.borrow().as_ref().map(|it| &it.options))?;
    let node = &call.server().node;
    node.admission().map_err(|why| failure::reply(&why, connection.namespace(), node))?;
    Ok(Route::Task(Box::pin(async move {
        connection.start_tracking(options).await.err().unwrap_or(Reply::OK)
    })))
}

/// `CLIENT CACHING YES | NO`.
pub(super) fn caching(call: &Call<'_>) -> Decided {
    let Some(tracker) = &mut *call.connection.tracker.borrow_mut() else {
        return Err(Reply::error(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        ));
    };
    let choices = [("YES", Mode::OptIn, "OPTIN"), ("NO", Mode::OptOut, "OPTOUT")];
    let (word, mode, name) =
        choices.into_iter().find(|it| call.is(2, it.0)).ok_or_else(syntax_error)?;
    if tracker.options.mode != mode {
        return Err(Reply::error(format!(
            "ERR CLIENT CACHING {word} is only valid when tracking is enabled in {name} mode."
        )));
    }
    tracker.has_caching_flag = true;
    Ok(Route::Done(Reply::OK))
}

pub(super) fn trackinginfo(call: &Call<'_>) -> Decided {
    let (mut flags, mut prefixes) = (vec![Reply::word("off")], Vec::new());
    if let Some(tracker) = &*call.connection.tracker.borrow() {
        let mode = tracker.options.mode;
        let all = [
            ("on", true),
            ("bcast", mode == Mode::Broadcast),
            ("optin", mode == Mode::OptIn),
            ("caching-yes", mode == Mode::OptIn && tracker.has_caching_flag),
            ("optout", mode == Mode::OptOut),
            ("caching-no", mode == Mode::OptOut && tracker.has_caching_flag),
            ("noloop", tracker.options.skips_own_writes),
            ("broken_redirect", tracker.is_redirect_broken),
        ];
        flags = all.into_iter().filter(|it| it.1).map(|it| Reply::word(it.0)).collect();
        prefixes = tracker.options.prefixes.iter().cloned().map(Reply::Bulk).collect();
    }
    Ok(Route::Done(Reply::map([
        ("flags", Reply::Set(flags)),
        ("redirect", Reply::Integer(redirection(call.connection))),
        ("prefixes", Reply::Array(prefixes)),
    ])))
}

pub(super) fn getredir(call: &Call<'_>) -> Decided {
    Ok(Route::Done(Reply::Integer(redirection(call.connection))))
}

/// The id to which a connection redirects. It is 0 without redirection, and -1 without tracking.
pub(super) fn redirection(connection: &Connection) -> i64 {
    connection
        .tracker
        .borrow()
        .as_ref()
        .map_or(-1, |it| it.options.redirect.unwrap_or(0).cast_signed())
}

/// The connection's flags about tracking in `CLIENT LIST`.
pub(super) fn flags(connection: &Connection) -> &'static str {
    let tracker = connection.tracker.borrow();
    match tracker.as_ref().map(|it| (it.is_redirect_broken, it.options.mode)) {
        None => "",
        Some((true, Mode::Broadcast)) => "tRB",
        Some((true, _)) => "tR",
        Some((false, Mode::Broadcast)) => "tB",
        Some((false, _)) => "t",
    }
}
