//! `RENAME`, `RENAMENX` and `COPY` of a collection of any size. [`moim_commands::transfer::copy`] explains the operations.
//!
//! It begins when a step has rejected the command at one of its limits. This node holds one part at a time. Only the last step changes a key of the client. If this node fails before that
//! step, the staging key expires.

use std::time::Duration;

use bytes::Bytes;
use moim_commands::program::Code;
use moim_commands::transfer::copy::{SourcePart, StagedCopy};
use moim_commands::{OwnedArguments, Reply};
use moim_protocol::api::Action;
use moim_protocol::program::{Program, Watched};
use moim_protocol::{Outcome, Request};

use crate::answer::{Shape, mismatch};
use crate::{Connection, failure};

/// How often the copy begins. It begins again if another client writes the source.
const COPIES_MAX: usize = 4;

/// The most elements of the first part. With the default settings, the copy is then paged from the start.
const FIRST_PART_ELEMENTS: u64 = 8_192;

/// The most elements of a later part.
const PART_ELEMENTS: u64 = 4_096;

/// How often the request for a part is repeated after a failure, and the pause before that.
const RETRIES_MAX: usize = 10;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(crate) async fn run(connection: &Connection, template: &Request, code: Code) -> Reply {
    let [source, target] = [1, 2].map(|at| code.commands[0].borrow().bytes(at));
    let usual_ms = connection.router.node.borrow_node().options().request_timeout_ms;
    let timeout_ms = Some(connection.router.settings.long_timeout_ms.max(usual_ms));
    let template = Request { timeout_ms, ..template.clone() };
    let copier = Copier { connection, template, code, source, target };
    for _ in 0..COPIES_MAX {
        match copier.attempt().await {
            Reply::NullArray => {}
            reply => return reply,
        }
    }
    Reply::error(format!(
        "TRYAGAIN the source changed during each of {COPIES_MAX} attempts to copy it; nothing was changed. Pause its \
         writers, or rename it within its slot first, as from name to {{name}}:old"
    ))
}

/// Its methods return [`Reply::NullArray`] if the source has changed, as `EXEC` does.
struct Copier<'a> {
    connection: &'a Connection,
    /// A template request with the namespace and the levels.
    template: Request,
    /// The client's command.
    code: Code,
    source: Bytes,
    target: Bytes,
}

impl Copier<'_> {
    async fn attempt(&self) -> Reply {
        let router = &self.connection.router;
        let since_ms = router.node.now().wall_ms;
        let read = Request { key: self.source.clone(), action: Action::Get, ..self.template };
        let found = match router.node.request(read).await {
            Outcome::Found(found) => found,
            failed => return self.reply(failed),
        };
        let seen = Watched::new(0, &found, since_ms);
        if found.collection.is_none() {
            return self.finish(None, seen).await;
        }
        drop(found);
        let mut copy = StagedCopy::new(router.draw() ^ since_ms);
        let reply = match self.stage(&mut copy, &seen).await {
            Ok(()) => self.finish(Some(copy), seen).await,
            Err(reply) => reply,
        };
        // This is safe even if the last step is still running, because that step commits only with a complete copy.
        let key = copy.key(&self.target);
        let delete = Code::single(OwnedArguments::of(&[b"del", &*key]));
        router.node.request(self.request(vec![key], delete, None)).await;
        reply
    }

    async fn stage(&self, copy: &mut StagedCopy, seen: &Watched) -> Result<(), Reply> {
        let (mut next, mut count) = (Some(0), FIRST_PART_ELEMENTS);
        while let Some(from) = next {
            match self.copy_part(*copy, seen, from, count).await {
                Ok(rank) => {
                    (next, count, copy.parts) = (rank, count.min(PART_ELEMENTS), copy.parts + 1);
                }
                // The elements may be scattered over more pages than one step can load.
                Err(error) if error.has_code(&["TOOLARGE"]) && count > 1 => count /= 2,
                Err(reply) => return Err(reply),
            }
        }
        Ok(())
    }

    /// Returns the rank at which the next part begins, if there is one.
    async fn copy_part(
        &self,
        copy: StagedCopy,
        seen: &Watched,
        from: u64,
        count: u64,
    ) -> Result<Option<u64>, Reply> {
        let read = Code::single(SourcePart::command(&self.source, from, count));
        let part = match self
            .send(self.request(vec![self.source.clone()], read, Some(seen.clone())))
            .await?
        {
            Reply::Encoded(reply) => {
                reply.bulk().and_then(|it| SourcePart::decode(it).ok()).ok_or_else(mismatch)?
            }
            changed => return Err(changed),
        };
        let write = Code::single(copy.add(&self.target, &part));
        let keys = vec![self.target.clone(), copy.key(&self.target)];
        let stored = self.send(self.request(keys, write, None)).await?.integer();
        if stored == Some(copy.parts.cast_signed() + 1) {
            Ok(part.next)
        } else {
            Err(Reply::error(StagedCopy::LOST))
        }
    }

    /// Runs the client's command if the source is unchanged. A source that is no longer a collection needs no copy.
    async fn finish(&self, copy: Option<StagedCopy>, seen: Watched) -> Reply {
        let (mut code, mut keys) =
            (self.code.clone(), vec![self.target.clone(), self.source.clone()]);
        if let Some(copy) = copy {
            code.commands[0] = copy.finish(code.commands[0].borrow());
            // The command has passed that check before the copy began to count.
            code.ignores_limit = true;
            keys.push(copy.key(&self.target));
        }
        let request = self.request(keys, code, Some(Watched { key: 1, ..seen }));
        self.reply(self.connection.ask(request).await)
    }

    /// Sends a request that is safe to repeat. An error that denies any effect holds for all attempts.
    async fn send(&self, request: Request) -> Result<Reply, Reply> {
        let (node, mut doubt, mut retries) = (&self.connection.router.node, None, 0..RETRIES_MAX);
        loop {
            let reply = self.reply(node.request(request.clone()).await);
            if !reply.is_error() {
                return Ok(reply);
            }
            let is_in_doubt = failure::is_in_doubt(&reply);
            if !(is_in_doubt || failure::is_transient(&reply)) || retries.next().is_none() {
                return Err(doubt.unwrap_or(reply));
            }
            if is_in_doubt {
                doubt = Some(reply);
            }
            node.sleep(RETRY_PAUSE).await;
        }
    }

    fn request(&self, keys: Vec<Bytes>, code: Code, watched: Option<Watched>) -> Request {
        let (key, program) =
            (keys[0].clone(), Program::new(keys, code, watched.into_iter().collect()));
        Request { key, action: Action::Run(Box::new(program)), ..self.template }
    }

    fn reply(&self, outcome: Outcome) -> Reply {
        Shape::Program.reply(outcome, self.template.namespace, &self.connection.router.node)
    }
}
