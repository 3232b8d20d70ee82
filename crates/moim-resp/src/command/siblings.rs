//! The replies of `MOIM.GET`, `MOIM.PUT` and `MOIM.DEL`.

use bytes::Bytes;
use moim_commands::{Reply, wrong_type};
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::object::Version;
use moim_protocol::api::Found;
use moim_protocol::{Outcome, Request};
use moim_router::answer::{CustomShape, Shape, mismatch};
use moim_router::{Job, LocalNode, Route, failure};
use moim_runtime::context_text;

/// Sends a request whose reply has the key's context. The reply to a read also has the siblings.
pub(super) fn with_context(request: Request) -> Route {
    let shape = ContextShape { key: request.key.clone() };
    Route::One(Job::plain(request, Shape::Custom(Box::new(shape))))
}

#[derive(Debug)]
struct ContextShape {
    key: Bytes,
}

impl CustomShape for ContextShape {
    fn reply(&self, outcome: Outcome, namespace: NamespaceId, node: &LocalNode) -> Reply {
        let context_id =
            node.namespaces(|all| Some(all.get(namespace)?.context_id())).unwrap_or(namespace);
        match outcome {
            Outcome::Found(found) if found.collection.is_some() => wrong_type(),
            Outcome::Found(found) => siblings(context_id, &self.key, &found),
            Outcome::Written { context, .. } => {
                Reply::text(context_text::encode(context_id, &self.key, &context))
            }
            Outcome::Failed(why) => failure::reply(&why, namespace, node),
            _ => mismatch(),
        }
    }
}

/// Context, then value, dot, version, creation, last write and expiry of each sibling.
fn siblings(namespace: NamespaceId, key: &[u8], found: &Found) -> Reply {
    let context =
        found.context.as_ref().map(|context| context_text::encode(namespace, key, context));
    let context = context.map_or(Reply::Null, Reply::text);
    Reply::Array(std::iter::once(context).chain(found.versions.iter().map(sibling)).collect())
}

fn sibling(version: &Version) -> Reply {
    let millis = |millis: u64| Reply::Integer(i64::try_from(millis).unwrap_or(i64::MAX));
    Reply::Array(vec![
        Reply::value(version.value().cloned()),
        Reply::text(version.dot.to_string()),
        hybrid_time(version.written),
        millis(version.created_ms),
        millis(version.written.millis()),
        if version.expires_ms == 0 { Reply::Integer(-1) } else { millis(version.expires_ms) },
    ])
}

/// Returns the version number that users see. It fits in an `i64` for the next 4,000 years.
pub(crate) fn hybrid_time(time: Hlc) -> Reply {
    Reply::Integer(i64::try_from(time.as_u64()).unwrap_or(i64::MAX))
}
