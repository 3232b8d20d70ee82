//! `/v1/users`: lists, creates, changes and deletes the cluster's users.

use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use moim_protocol::api::Intent;
use moim_resp::command_kind;
use moim_runtime::identity::{ChangeError, Edit, Editor, User, random_password};

use super::access::Caller;
use super::operation::unexpected;
use super::percent::{self, Plus};
use super::problem::{Kind, Refusal};
use super::query::Query;
use super::reply::{self, HttpResult};
use super::site::Site;
use super::value::bad_path;
use super::{body, document};

/// The largest JSON body with rules.
const BODY_BYTES_MAX: u64 = 128 << 10;

/// The random bits of a generated password.
const PASSWORD_BITS: usize = 256;

/// Answers a request for all users.
pub(super) fn all(site: &Site, request: &Parts) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    let users = site.context.handle.view(|node| site.identity.all(node.record()));
    Ok(reply::json(&document::Users { users: users.iter().map(|it| describe(it)).collect() }))
}

/// Answers a request to show, create, change or delete one user.
pub(super) async fn one(
    site: &Site,
    caller: &Caller,
    (request, path): (&Parts, &[&str]),
    body: &mut Incoming,
) -> HttpResult {
    let &[name] = path else { return Err(unexpected()) };
    let name = percent::decode(name, Plus::Literal).map_err(|error| bad_path("user", &error))?;
    let is_change = request.method == Method::PUT || request.method == Method::DELETE;
    let known: &[&str] = if is_change { &["force"] } else { &[] };
    let editor = editor(site, caller, Query::parse(request.uri.query(), known)?.flag("force")?);
    let edit =
        async |edit: Edit<'_>| editor.edit(&name, edit).await.map_err(|error| refusal(site, error));
    match request.method {
        Method::POST => create(site, caller, &name, rules(site, body).await?).await,
        Method::PUT => {
            let changed = edit(Edit::Set(&rules(site, body).await?)).await?;
            let status =
                if changed.before.is_some() { StatusCode::OK } else { StatusCode::CREATED };
            Ok(reply::json_with(status, &describe(&changed.after.ok_or_else(unexpected)?)))
        }
        Method::DELETE => {
            edit(Edit::Delete).await?.before.ok_or_else(no_such_user)?;
            Ok(reply::empty(StatusCode::NO_CONTENT))
        }
        _ => {
            let user = site.context.handle.view(|node| site.identity.stored(node.record(), &name));
            Ok(reply::json(&describe(&*user.ok_or_else(no_such_user)?)))
        }
    }
}

/// Creates a user that is on. It gets a random password unless a rule says how it logs in.
async fn create(site: &Site, caller: &Caller, name: &[u8], mut rules: Vec<Vec<u8>>) -> HttpResult {
    let sets_login = |rule: &Vec<u8>| {
        matches!(rule[..], [b'>' | b'#', ..]) || rule.eq_ignore_ascii_case(b"nopass")
    };
    let password = (!rules.iter().any(sets_login)).then(|| random_password(PASSWORD_BITS));
    let password = password.transpose().map_err(|why| Kind::Internal.because(why))?;
    rules.insert(0, b"on".to_vec());
    rules.extend(password.iter().map(|password| format!(">{password}").into_bytes()));
    let created = editor(site, caller, false).edit(name, Edit::Create(&rules)).await;
    let user = created.map_err(|error| refusal(site, error))?.after.ok_or_else(unexpected)?;
    Ok(reply::json_with(StatusCode::CREATED, &document::User { password, ..describe(&user) }))
}

/// Applies rules to several users. A change that would leave no administrator is tried again after the others.
pub(super) async fn set_all(
    site: &Site,
    caller: &Caller,
    users: &[(String, Vec<Vec<u8>>)],
    force: bool,
) -> Result<(), Refusal> {
    let mut postponed = Vec::new();
    for (name, rules) in users {
        match editor(site, caller, false).edit(name.as_bytes(), Edit::Set(rules)).await {
            Ok(_) => {}
            Err(ChangeError::Lockout(_)) => postponed.push((name, rules)),
            Err(error) => return Err(refusal(site, error)),
        }
    }
    for (name, rules) in postponed {
        let changed = editor(site, caller, force).edit(name.as_bytes(), Edit::Set(rules)).await;
        changed.map_err(|error| refusal(site, error))?;
    }
    Ok(())
}

fn editor<'a>(site: &'a Site, caller: &'a Caller, allows_lockout: bool) -> Editor<'a> {
    Editor {
        identity: &site.identity,
        handle: &site.context.handle,
        commands: command_kind,
        audit: site.context.shard.audit(),
        actor: caller.actor(),
        allows_lockout,
    }
}

fn refusal(site: &Site, error: ChangeError) -> Refusal {
    match error {
        ChangeError::Lockout(why) => Kind::UserRefused.because(format!(
            "{why}. To go ahead anyway, use --force with `moim user`, or force=true over HTTP"
        )),
        ChangeError::Invalid(why) => Kind::BadRequest.because(why),
        ChangeError::Refused(why) => Kind::UserRefused.because(why),
        ChangeError::NotReady(failure) => site.refuse(&failure, Intent::Write),
        ChangeError::Timeout(why) => Kind::Timeout.because(why),
    }
}

async fn rules(site: &Site, body: &mut Incoming) -> Result<Vec<Vec<u8>>, Refusal> {
    let body = body::read(body, BODY_BYTES_MAX, site.context.settings.body_patience).await;
    let too_large =
        |_| Kind::TooLarge.because(format!("the rules must take less than {BODY_BYTES_MAX} bytes"));
    let body = body.map_err(|refused| refused.or_too_large(too_large))?;
    if body.iter().all(u8::is_ascii_whitespace) {
        return Ok(Vec::new());
    }
    // The parser's own message can quote the body, and so a password.
    let given: document::UserRules = serde_json::from_slice(&body).map_err(|error| {
        Kind::BadRequest.because(format!(
            "send a JSON object such as {{\"rules\": [\"~app:*\", \"+@read\"]}}; the body differs from that at line {}, \
             column {}",
            error.line(),
            error.column()
        ))
    })?;
    Ok(given.rules.into_iter().map(String::into_bytes).collect())
}

fn no_such_user() -> Refusal {
    Kind::NoSuchUser.because("GET /v1/users or `moim user list` lists the users")
}

fn describe(user: &User) -> document::User {
    let rules = String::from_utf8_lossy(&user.permissions.rules()).into_owned();
    document::User {
        name: user.name.clone(),
        enabled: user.is_enabled,
        nopass: user.passwords == moim_runtime::identity::Passwords::NotNeeded,
        passwords: user.digests().len(),
        rules: rules.split(' ').map(str::to_owned).collect(),
        password: None,
    }
}
