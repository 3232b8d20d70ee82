//! The data types that Redis 8 ships beside its core, and that Moim does not have.

/// The prefixes of the commands of each module, and the explanation for its users.
#[rustfmt::skip]
const MODULES: &[(&[&str], &str)] = &[
    (&["json."], "Moim has no JSON type; store the document as a string or a hash, and use cjson in scripts"),
    (&["bf.", "cf."], "Moim has no Bloom or cuckoo filters; use a set or a bitmap"),
    (&["cms.", "topk.", "tdigest."], "Moim has no probabilistic type apart from HyperLogLog; count in a sorted set"),
    (&["ft."], "Moim has no search indexes; keep your own indexes in sets or sorted sets"),
    (&["ts."], "Moim has no time series type; use a stream or a sorted set"),
];

#[rustfmt::skip]
const VECTOR_COMMANDS: &[&str] = &[
    "vadd", "vcard", "vdim", "vemb", "vgetattr", "vinfo", "vismember", "vlinks", "vrandmember", "vrange", "vrem",
    "vsetattr", "vsim",
];

/// Says which type Moim lacks, if this lower-case name is a command of such a type.
pub(super) fn explain(name: &str) -> Option<&'static str> {
    if VECTOR_COMMANDS.contains(&name) {
        return Some("Moim has no vector sets; use another store for similarity search");
    }
    let is_word = |rest: &str| !rest.is_empty() && !rest.contains('|');
    let has_prefix = |prefix: &&str| name.strip_prefix(prefix).is_some_and(is_word);
    MODULES.iter().find(|(prefixes, _)| prefixes.iter().any(has_prefix)).map(|(_, text)| *text)
}
