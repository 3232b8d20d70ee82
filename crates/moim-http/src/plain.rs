//! Requests without TLS. Health checks always work, because many load balancers and Kubernetes cannot
//! present a client certificate.

use std::cell::OnceCell;
use std::net::SocketAddr;
use std::rc::Rc;

use hyper::body::Incoming;
use hyper::{Request, header};
use moim_runtime::net::{PlainConnection, Protocol};
use moim_tls::Mode;

use super::problem::{Kind, respond};
use super::reply::{self, HttpReply};
use super::routes::{self, Page};
use super::site::Site;
use super::{body, dispatch};

/// An extension that marks a request that arrived without TLS.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unencrypted;

/// A connection without TLS.
pub(super) struct Plain {
    from: SocketAddr,
    /// Set at the first request that is not a health check.
    counted: OnceCell<PlainConnection>,
}

impl Plain {
    pub(super) fn new(from: SocketAddr) -> Self {
        Self { from, counted: OnceCell::new() }
    }

    /// Answers a request, or rejects it if TLS is required.
    pub(super) async fn answer(
        &self,
        site: &Rc<Site>,
        mut request: Request<Incoming>,
    ) -> HttpReply {
        request.extensions_mut().insert(Unencrypted);
        let transport = &site.context.transport;
        let is_health_check = || {
            let found = routes::find(request.uri().path());
            found.is_some_and(|(route, _)| matches!(route.page, Page::Health | Page::Ready))
        };
        if self.counted.get().is_none() && !is_health_check() {
            if transport.mode() == Mode::Required {
                transport.reject_plain(Protocol::Http, Some(self.from));
                let (parts, mut body) = request.into_parts();
                body::discard(&parts, &mut body).await;
                let detail = "use https://; only /healthz and /readyz answer without TLS";
                let mut reply = respond(&Kind::TlsRequired.because(detail));
                reply::set(&mut reply, header::CONNECTION, "close");
                return reply;
            }
            self.counted.get_or_init(|| transport.count_plain(Protocol::Http, Some(self.from)));
        }
        dispatch::answer(site, self.from.ip(), request).await
    }
}
