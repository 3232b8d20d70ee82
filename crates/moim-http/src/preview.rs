//! Reads the length and the first elements of a collection of any size, for the key inspector.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use moim_commands::program::{Code, ProgramResult};
use moim_commands::{EncodedReply, OwnedArguments};
use moim_protocol::Outcome;
use moim_protocol::api::{Action, Intent};
use moim_protocol::program::Program;

use super::document::Preview;
use super::operation::{NamespacedKey, Wanted, unexpected};
use super::problem::{Kind, Refusal};
use super::site::Site;

const ELEMENTS_MAX: usize = 20;

/// The most parts of an element. Only a stream's entries have more than two.
const PARTS_MAX: usize = 21;
const PART_BYTES_MAX: usize = 512;

/// Reads a collection whose type, as `TYPE` names it, is `kind`.
pub(super) async fn read(
    site: &Site,
    place: &NamespacedKey,
    kind: &str,
    timeout_ms: Option<u32>,
) -> Result<Preview, Refusal> {
    let last = ELEMENTS_MAX - 1;
    let (count, list, arguments, width) = match kind {
        "hash" => ("hlen", "hscan", format!("0 count {ELEMENTS_MAX}"), 2),
        "set" => ("scard", "sscan", format!("0 count {ELEMENTS_MAX}"), 1),
        "zset" => ("zcard", "zrange", format!("0 {last} withscores"), 2),
        "stream" => ("xlen", "xrange", format!("- + count {ELEMENTS_MAX}"), 1),
        _ => ("llen", "lrange", format!("0 {last}"), 1),
    };
    let wanted = Wanted { timeout_ms, ..Wanted::default() };
    let length = run(site, place, count, &[], wanted).await?.integer().ok_or_else(unexpected)?;
    let arguments: Vec<_> = arguments.split(' ').map(str::as_bytes).collect();
    let mut items = run(site, place, list, &arguments, wanted).await?.elements();
    if list.ends_with("scan") {
        // The elements follow the cursor.
        items = items.and_then(|page| page.get(1)?.elements());
    }
    let items = items.ok_or_else(unexpected)?;
    let elements: Vec<_> = items.chunks(width).take(ELEMENTS_MAX).map(parts).collect();
    let fields = if kind == "hash" { &elements[..] } else { &[] };
    let cut = |part: &Bytes| STANDARD.encode(&part[..part.len().min(PART_BYTES_MAX)]);
    let size = |part: &Bytes| part.len() as u64;
    Ok(Preview {
        length: length.unsigned_abs(),
        elements: elements.iter().map(|parts| parts.iter().map(cut).collect()).collect(),
        parts_bytes: elements.iter().map(|parts| parts.iter().map(size).collect()).collect(),
        fields_expire_ms: deadlines(site, place, fields, wanted).await?,
    })
}

/// Reads the deadlines of a hash's fields. The first part of each field is its name.
async fn deadlines(
    site: &Site,
    place: &NamespacedKey,
    fields: &[Vec<Bytes>],
    wanted: Wanted,
) -> Result<Vec<Option<u64>>, Refusal> {
    if fields.is_empty() {
        return Ok(Vec::new());
    }
    let count = fields.len().to_string();
    let mut arguments = vec![b"fields".as_slice(), count.as_bytes()];
    arguments.extend(fields.iter().filter_map(|parts| parts.first()).map(|name| &name[..]));
    let replies = run(site, place, "hpexpiretime", &arguments, wanted).await?.elements();
    // A negative number means that the field has no deadline.
    let deadline = |reply: &EncodedReply| u64::try_from(reply.integer()?).ok();
    Ok(replies.ok_or_else(unexpected)?.iter().map(deadline).collect())
}

/// Returns the strings in replies, which may be nested.
fn parts(replies: &[EncodedReply]) -> Vec<Bytes> {
    let of = |reply: &EncodedReply| match reply.bulk() {
        Some(bytes) => vec![reply.as_bytes().slice_ref(bytes)],
        None => parts(&reply.elements().unwrap_or_default()),
    };
    replies.iter().flat_map(of).take(PARTS_MAX).collect()
}

async fn run(
    site: &Site,
    place: &NamespacedKey,
    command: &str,
    arguments: &[&[u8]],
    wanted: Wanted,
) -> Result<EncodedReply, Refusal> {
    let mut words = vec![command.as_bytes(), &place.key];
    words.extend(arguments);
    let program = Program::of(Code::single(OwnedArguments::gather(words.iter().copied())), []);
    match place.send(site, Action::Run(Box::new(program)), wanted).await? {
        Outcome::Ran(ProgramResult::Done { reply, .. }) => match reply.error_text() {
            Some(error) => Err(Kind::BadRequest.because(String::from_utf8_lossy(error))),
            None => Ok(reply),
        },
        Outcome::Failed(failure) => Err(site.refuse(&failure, Intent::Read)),
        _ => Err(unexpected()),
    }
}
