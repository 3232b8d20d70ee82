//! Finds the user of a request, and applies that user's rules to it.
//!
//! The module `rights` says which rights each route needs.

use std::net::IpAddr;
use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{self, HeaderMap};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use moim_commands::acl::{Denial, Permissions, Reason, Rights};
use moim_core::object::Collection;
use moim_protocol::membership::ClusterRecord;
use moim_runtime::audit::Actor;
use moim_runtime::identity::{DEFAULT_USER, Identity, LoginError, User};

use super::document::Verb;
use super::problem::{Kind, Refusal};
pub(super) use super::rights::check_command;
use super::rights::{self, Requirement};
use super::routes::{self, Page, Route};
use super::site::Site;

/// A logged path or query is cut after this many characters.
const LOGGED_CHARS_MAX: usize = 300;

/// The client that sent a request.
#[derive(Clone, Debug)]
pub(super) struct Caller {
    pub(super) user: Rc<User>,
    address: IpAddr,
}

impl Caller {
    /// Checks the credentials of a request. A failure is answered after a delay, which makes guessing slow.
    pub(super) async fn log_in(
        site: &Site,
        headers: &HeaderMap,
        address: IpAddr,
    ) -> Result<Self, Refusal> {
        let header = headers.get(header::AUTHORIZATION).map(header::HeaderValue::as_bytes);
        let user = site.context.handle.view(|node| log_in(&site.identity, node.record(), header));
        let refusal = match user {
            Ok(user) => return Ok(Self { user, address }),
            Err(_) if header.is_none() => Kind::Unauthorized.because(
                "send Authorization: Bearer PASSWORD, or a user's name and password with basic authentication",
            ),
            Err(LoginError::NoRecord) => Kind::NotReady
                .because("this node is not in a cluster yet, so it knows only the user 'default'"),
            Err(LoginError::Rejected(user)) => {
                let actor = Actor { user: user.as_deref(), address, context: "http" };
                site.context.shard.audit().failed_login(actor, client_info(actor));
                Kind::Unauthorized.because("the name or password is wrong, or the user is off")
            }
        };
        tokio::time::sleep(site.context.settings.password_penalty).await;
        Err(refusal)
    }

    /// A client of a route that needs no login. It may do nothing else.
    pub(super) fn anonymous(address: IpAddr) -> Self {
        Self { user: Rc::new(User::nobody()), address }
    }

    pub(super) fn actor(&self) -> Actor<'_> {
        Actor { user: Some(&self.user.name), address: self.address, context: "http" }
    }

    /// Checks what the route needs. Its handler checks the keys and namespaces that the request names.
    pub(super) fn check_route(
        &self,
        site: &Site,
        route: &Route,
        method: &Method,
    ) -> Result<(), Refusal> {
        let check =
            |permissions: &Permissions| Requirement::of(route.page, method).check(permissions);
        self.check(site, format_args!("{method} {}", route.template), check)
    }

    /// Repeats the login and the check of the route, for a response that outlasts changes of the user. Returns the
    /// caller with the current rules.
    pub(super) async fn check_again(&self, site: &Site, request: &Parts) -> Result<Self, Refusal> {
        let (route, _) = routes::find(request.uri.path()).expect("the request was dispatched");
        let caller = Self::log_in(site, &request.headers, self.address).await?;
        caller.check_route(site, route, &request.method).map(|()| caller)
    }

    /// Checks the access to a key and its namespace.
    pub(super) fn check_key(
        &self,
        site: &Site,
        request: &str,
        namespace: &str,
        key: &[u8],
        rights: Rights,
    ) -> Result<(), Refusal> {
        self.check(site, request, |permissions| {
            permissions.check_namespace(namespace.as_bytes())?;
            permissions.check_key(key, rights)
        })
    }

    /// Checks a get, put or delete as the command `GET`, `SET` or `DEL`.
    pub(super) fn check_operation(
        &self,
        site: &Site,
        verb: Verb,
        namespace: &str,
        key: &[u8],
    ) -> Result<(), Refusal> {
        let (request, command, rights) = match verb {
            Verb::Get => ("a read", "get", Rights::READ),
            Verb::Put => ("a write", "set", Rights::WRITE),
            Verb::Delete => ("a deletion", "del", Rights::WRITE),
        };
        self.check(site, request, |permissions| {
            check_command(permissions, command)?;
            permissions.check_namespace(namespace.as_bytes())?;
            permissions.check_key(key, rights)
        })
    }

    /// Checks a read that found a collection as the command that reads its kind, such as `HGETALL`.
    pub(super) fn check_collection(
        &self,
        site: &Site,
        collection: Option<&Collection>,
    ) -> Result<(), Refusal> {
        let Some(kind) = collection.and_then(Collection::kind) else { return Ok(()) };
        self.check(site, "a read", |permissions| rights::check_collection(permissions, kind))
    }

    /// Runs a check if the user is restricted, and logs a denial. `request` must not contain a key.
    pub(super) fn check(
        &self,
        site: &Site,
        request: impl std::fmt::Display,
        check: impl FnOnce(&Permissions) -> Result<(), Denial>,
    ) -> Result<(), Refusal> {
        let checked = if self.user.is_restricted { check(&self.user.permissions) } else { Ok(()) };
        let Err(denial) = checked else { return Ok(()) };
        let (actor, audit) = (self.actor(), site.context.shard.audit());
        audit.denial(actor, &request.to_string(), &denial, client_info(actor));
        let object = String::from_utf8_lossy(&denial.object);
        let missing = match denial.reason {
            Reason::Command => format!("the rule +{object}"),
            Reason::Namespace => format!("access to namespace '{object}'"),
            Reason::Key if object == "*" => "access to all keys".to_owned(),
            Reason::Key | Reason::Channel | Reason::SortOption => "access to this key".to_owned(),
        };
        Err(Kind::Forbidden.because(format!("user '{}' lacks {missing}", self.user.name)))
    }

    /// Whether a listing may show this key.
    pub(super) fn may_see(&self, namespace: &str, key: &[u8]) -> bool {
        !self.user.is_restricted || rights::may_see(&self.user.permissions, namespace, key)
    }
}

/// A line in the form of `CLIENT LIST`, because client libraries parse it in `ACL LOG`.
fn client_info(actor: Actor<'_>) -> String {
    format!(
        "id=0 addr={} fd=-1 name=http age=0 idle=0 flags=N db=0 sub=0 psub=0 ssub=0 multi=-1 qbuf=0 qbuf-free=0 \
         argv-mem=0 multi-mem=0 obl=0 oll=0 omem=0 tot-mem=0",
        std::net::SocketAddr::new(actor.address, 0)
    )
}

/// Finds the user for an `Authorization` header. A name that is no user's means `default`, as it did before there were users.
fn log_in(
    identity: &Identity,
    record: Option<&ClusterRecord>,
    header: Option<&[u8]>,
) -> Result<Rc<User>, LoginError> {
    let Some((name, password)) = header.and_then(credentials) else {
        let default = identity.default_user(record);
        return if default.is_open() { Ok(default) } else { Err(LoginError::Rejected(None)) };
    };
    if identity.find(record, &name).is_some() {
        return identity.log_in(record, &name, &password);
    }
    identity.log_in(record, DEFAULT_USER.as_bytes(), &password).map_err(|error| match record {
        _ if name.is_empty() => error,
        Some(_) => LoginError::Rejected(None),
        None => LoginError::NoRecord,
    })
}

/// The name and the password in an `Authorization` header. They are bytes, because they need not be ASCII.
fn credentials(header: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let space = header.iter().position(|&byte| byte == b' ')?;
    let (scheme, rest) = (&header[..space], header[space..].trim_ascii());
    match scheme.to_ascii_lowercase().as_slice() {
        b"bearer" => Some((Vec::new(), rest.to_vec())),
        b"basic" => {
            let pair = STANDARD.decode(rest).ok()?;
            let colon = pair.iter().position(|&byte| byte == b':')?;
            Some((pair[..colon].to_vec(), pair[colon + 1..].to_vec()))
        }
        _ => None,
    }
}

/// Logs an administrative request when it is dropped, so that it is also logged if the client leaves before the response.
pub(super) struct AdminRequest<'a> {
    site: &'a Site,
    caller: &'a Caller,
    request: &'a Parts,
    status: Option<StatusCode>,
}

impl<'a> AdminRequest<'a> {
    /// Returns one if the request changes something other than keys and users. Changes of users log their rules instead.
    pub(super) fn of(
        site: &'a Site,
        caller: &'a Caller,
        page: Page,
        request: &'a Parts,
    ) -> Option<Self> {
        let is_admin = matches!(Requirement::of(page, &request.method), Requirement::Admin(..));
        (is_admin && !request.method.is_safe()).then(|| Self {
            site,
            caller,
            request,
            status: None,
        })
    }

    pub(super) fn answered(mut self, status: StatusCode) {
        self.status = Some(status);
    }
}

impl Drop for AdminRequest<'_> {
    fn drop(&mut self) {
        let Parts { method, uri, .. } = self.request;
        let is_rejected = self.status.is_some_and(|status| status.is_client_error());
        // The query of a rejected request can hold anything, even a password.
        let query = uri.query().filter(|_| self.status.is_some_and(|it| it.is_success()));
        let target = [uri.path()].into_iter().chain(query).collect::<Vec<_>>().join("?");
        let target: String = target.escape_debug().take(LOGGED_CHARS_MAX).collect();
        let outcome = self.status.map_or_else(|| "the client left".to_owned(), |it| it.to_string());
        let (audit, action) =
            (self.site.context.shard.audit(), format!("requested {method} {target}: {outcome}"));
        if is_rejected {
            audit.action(self.caller.actor(), &action);
        } else {
            audit.cluster_change(self.caller.actor(), &action);
        }
    }
}

#[cfg(test)]
mod tests {
    use moim_runtime::identity::PasswordDigest;

    use super::*;

    #[test]
    fn the_configured_password_is_accepted_in_both_schemes_and_under_any_name() {
        for password in ["s3cret", "비밀"] {
            let identity = Identity::new(Some(PasswordDigest::of(password.as_bytes())), false);
            let with = |header: &str| log_in(&identity, None, Some(header.as_bytes()));
            let basic = format!("Basic {}", STANDARD.encode(format!("anyone:{password}")));
            for right in [format!("Bearer {password}"), basic] {
                assert!(with(&right).unwrap().is_default(), "{right}");
            }
            assert!(log_in(&identity, None, None).is_err());
            for wrong in [
                "Bearer s3cre",
                "Bearer s3crets3cret",
                "Bearer 비말",
                "Bearer ",
                "Basic !",
                "Digest s3cret",
                "s3cret",
            ] {
                assert!(matches!(with(wrong), Err(LoginError::Rejected(_))), "{wrong}");
            }
        }
    }
}
