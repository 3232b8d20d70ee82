//! The page of limits. The constants are private to their modules, so their values are read from the source text.

use std::fs;
use std::path::Path;

use super::Page;

/// Each subject with its limits. `{NAME}` stands for a constant, or for a field in a default value. If the name has
/// several values in the workspace, `{part:NAME}` chooses the files whose path contains `part`.
#[rustfmt::skip]
const LIMITS: &[(&str, &str)] = &[
    ("A key with its value, or one element of a collection", "{protocol:PAIR_BYTES_MAX}, unless `max_pair_bytes` is lower"),
    ("A Redis command", "1 MiB more than the largest `max_pair_bytes` for one argument, and {settings:query_bytes_max} in all; {settings:unfinished_timeout_ms} of silence in the middle of it"),
    ("A Memcached command", "{memcached:KEY_BYTES_MAX} for a key; {KEY_LIST_BYTES_MAX} for the line of `get` or `gat`, and {memcached:LINE_BYTES_MAX} for other lines; {settings:unfinished_timeout_ms} of silence in the middle of it"),
    ("A pipeline", "{settings:pipeline_max} commands in progress; the rest wait"),
    ("A reply", "{commands:REPLY_BYTES_MAX}. A client that reads nothing for {settings:unread_timeout_ms} while its memory is needed is disconnected."),
    ("The buffers of all clients", "a share of `node.memory_bytes`"),
    ("A transaction", "{settings:transaction_bytes_max} of queued commands, and {WATCHED_MAX} watched keys"),
    ("One command, script or transaction", "{commands/src/keys:KEYS_MAX} keys, {commands:WRITTEN_BYTES_MAX} of writes, and about {commands:WORK_NS_MAX} of work apart from removing elements"),
    ("Commands that wait for one slot", "{options:updates_per_slot_max}, or `node.operations_max` for a group of fenced steps"),
    ("A script", "{script:TEXT_BYTES_MAX} of text, {STEPS_DEFAULT} steps (`node.script_steps_max`) with {NANOSECONDS_PER_STEP} ns for each, {limits:memory_bytes_max} of memory, {limits:reply_bytes_max} of reply, and {publish:PROGRAM_BYTES_MAX} of published messages"),
    ("Cached scripts", "{TEXTS_MAX} texts and {TEXTS_BYTES_MAX} for each node"),
    ("Function libraries", "{LIBRARIES_MAX}, with {LIBRARIES_BYTES_MAX} for all"),
    ("A blocking command", "{blocking:KEYS_MAX} keys"),
    ("A pattern, and a channel's name", "{glob:PATTERN_BYTES_MAX}, and {CHANNEL_BYTES_MAX}"),
    ("Subscriptions", "{PATTERN_UNITS_MAX} patterns for each node, and {mailbox:BACKLOG_BYTES_MAX} of unread messages for each subscriber"),
    ("A client's name", "{CLIENT_NAME_BYTES_MAX}"),
    ("An HTTP body", "{settings:body_patience}. A JSON body may have {http/src/users:BODY_BYTES_MAX} or less, unless it is a batch."),
    ("An HTTP batch", "{http/src/batch:OPERATIONS_MAX} operations and {http/src/batch:BODY_BYTES_MAX}. It returns at most {http/src/batch:VALUES_BYTES_MAX} of values."),
    ("HTTP listings and batches", "{settings:gatherings_max} at once, and {http/src/keys:LIMIT_MAX} keys in a page"),
    ("An HTTP request's `timeout`", "{http:TIMEOUT_MS_MAX}"),
    ("Namespaces", "{protocol:NAMESPACES_MAX}, with {namespaces:NAME_BYTES_MAX} for a name"),
    ("Users", "{USERS_MAX}, with {identity:NAME_BYTES_MAX} for a name, {RULES_BYTES_MAX} for one user's rules and {USERS_BYTES_MAX} for all"),
    ("Shards of one server", "{config:SHARDS_MAX}"),
    ("A frame from a peer", "{wire:FRAME_BYTES_MAX}"),
];

/// A number in the source text.
struct Definition {
    path: String,
    name: String,
    value: u64,
    is_seconds: bool,
}

pub(super) fn page() -> Page {
    let mut all = Vec::new();
    // Tests run in their crate's directory.
    collect(Path::new(".."), &mut all);
    let mut page = Page::new("Limits");
    page.add(
        "A request above a limit gets an [error](../errors.md), and other clients are not affected. Clients that have \
         not logged in have [lower limits](../security.md#limits-before-a-login). See also the \
         [limits of collections](../data-types.md#limits) and the [settings](settings.md).",
    );
    let fill =
        |(at, part): (usize, &str)| if at % 2 == 1 { look_up(part, &all) } else { part.to_owned() };
    let rows = LIMITS.iter().map(|&(subject, text)| {
        [subject.to_owned(), text.split(['{', '}']).enumerate().map(fill).collect()]
    });
    page.table(["Subject", "Limit"], rows);
    page
}

/// Collects the definitions in all source files below a directory, except in tests.
fn collect(directory: &Path, all: &mut Vec<Definition>) {
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        let name = path.to_string_lossy();
        if name.contains("/tests") {
            continue;
        }
        if path.is_dir() {
            collect(&path, all);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            all.extend(
                text.lines()
                    .take_while(|line| *line != "mod tests {")
                    .filter_map(|line| parse(&name, line)),
            );
        }
    }
}

/// Parses a line such as `const NAME: usize = 16 << 20;` or `name: Duration::from_secs(30),`.
fn parse(path: &str, line: &str) -> Option<Definition> {
    let (before, after) = line.strip_suffix([';', ','])?.split_once(": ")?;
    let expression = after.rsplit("= ").next()?;
    let seconds =
        expression.strip_prefix("Duration::from_secs(").and_then(|rest| rest.strip_suffix(')'));
    let expression = seconds.unwrap_or(expression);
    let (factors, shift) = expression.split_once(" << ").unwrap_or((expression, "0"));
    let product = factors.split(" * ").try_fold(1_u64, |product, factor| {
        product.checked_mul(factor.replace('_', "").parse().ok()?)
    })?;
    let (name, value) =
        (before.rsplit(' ').next()?.to_owned(), product.checked_shl(shift.parse().ok()?)?);
    Some(Definition { path: path.to_owned(), name, value, is_seconds: seconds.is_some() })
}

fn look_up(reference: &str, all: &[Definition]) -> String {
    let (part, name) = reference.split_once(':').unwrap_or(("", reference));
    let mut values: Vec<_> =
        all.iter().filter(|it| it.name == name && it.path.contains(part)).map(with_unit).collect();
    values.dedup();
    assert!(
        values.len() == 1,
        "{{{reference}}} in {} must have one value, but has {values:?}",
        file!()
    );
    values.remove(0)
}

/// Formats a value with the unit that its name has.
fn with_unit(definition: &Definition) -> String {
    let has = |unit| definition.name.split('_').any(|word| word.eq_ignore_ascii_case(unit));
    let units: &[(u64, &str)] = match () {
        () if definition.is_seconds => &[(1, " s")],
        () if has("bytes") => &[(1 << 20, " MiB"), (1 << 10, " KiB"), (1, " bytes")],
        () if has("ms") => &[(1_000, " s"), (1, " ms")],
        () if has("ns") => &[(1_000_000_000, " s"), (1, " ns")],
        () => &[(1_000_000, " million"), (1, "")],
    };
    let (factor, unit) =
        units.iter().find(|(factor, _)| definition.value.is_multiple_of(*factor)).unwrap();
    match definition.value / factor {
        number @ 1_000..1_000_000 => format!("{},{:03}{unit}", number / 1_000, number % 1_000),
        number => format!("{number}{unit}"),
    }
}
