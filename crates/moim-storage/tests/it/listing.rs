#![allow(dead_code, reason = "the unit tests share this file, and use only a part")]
//! A summary rule for tests, and a comparison of an engine's listings with its values.

use bytes::Bytes;
use moim_storage::summary::{Due, NEVER, SummaryRule};
use moim_storage::{Engine, Family, Gaps, PageLimit, StorageError};

const TOP: &[u8] = &[0xff; 40];

/// The summary is the first fortieth of a value, and the first byte is the sweep time.
pub(crate) const RULE: SummaryRule = SummaryRule {
    version: 1,
    summarize: |_, value, out| out.extend_from_slice(&value[..value.len().div_ceil(40)]),
    due: |_, value| Due { sweep_ms: value.first().map_or(NEVER, |&it| it.into()), ..Due::NEVER },
};

type Entries = Vec<(Bytes, Bytes)>;

/// Returns all summaries, and the bytes read.
pub(crate) fn summaries(
    engine: &dyn Engine,
    limit: PageLimit,
) -> Result<(Entries, u64), StorageError> {
    summaries_between(engine, &Gaps::NONE, limit)
}

fn summaries_between(
    engine: &dyn Engine,
    gaps: &Gaps,
    limit: PageLimit,
) -> Result<(Entries, u64), StorageError> {
    let mut entries = Entries::new();
    let mut read_bytes = 0;
    loop {
        let from = entries.last().map_or(Vec::new(), |(last, _)| [&last[..], &[0]].concat());
        let page = engine.summaries(RULE, &from..TOP, gaps, limit)?;
        assert!(page.entries.len() <= limit.entries_max, "the page is too long");
        assert!(!page.more || !page.entries.is_empty(), "the listing makes no progress");
        read_bytes += page.read_bytes;
        entries.extend(page.entries);
        if !page.more {
            return Ok((entries, read_bytes));
        }
    }
}

/// Runs one pass up to the key `end`. Returns the due summaries, and the bytes that each page read.
pub(crate) fn due(
    engine: &dyn Engine,
    end: &[u8],
    now_ms: u64,
    limit: PageLimit,
) -> (Entries, Vec<u64>) {
    let mut entries = Entries::new();
    let mut reads = Vec::new();
    let mut next = Some(Bytes::new());
    while let Some(from) = next {
        let page = engine.due(RULE, &from..end, now_ms, limit).unwrap();
        assert!(page.entries.len() <= limit.entries_max, "the page is too long");
        assert!(page.next.as_ref().is_none_or(|next| *next > from), "the pass makes no progress");
        reads.push(page.read_bytes);
        entries.extend(page.entries);
        next = page.next;
    }
    (entries, reads)
}

/// Asserts that both kinds of listing agree with a scan.
pub(crate) fn compare_with_scan(engine: &dyn Engine, limit: PageLimit) {
    let whole = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
    let values = engine.scan(Family::Data, b""..TOP, whole).unwrap().entries;
    let expected = |end: &[u8], now_ms| -> Entries {
        let due = values.iter().filter(|it| it.0 < end && RULE.sweep_ms(&it.0, &it.1) <= now_ms);
        due.map(|(key, value)| (key.clone(), RULE.summary(key, value))).collect()
    };
    let all = expected(TOP, NEVER);
    assert_eq!(summaries(engine, limit).unwrap().0, all);
    // Each gap has the first two of five keys.
    let gaps = all.as_chunks::<5>().0.iter().map(|it| it[0].0.clone()..it[2].0.clone());
    let gaps: Vec<_> = gaps.collect();
    let mut outside = all;
    outside.retain(|(key, _)| !gaps.iter().any(|gap| gap.contains(key)));
    assert_eq!(summaries_between(engine, &Gaps::new(gaps), limit).unwrap().0, outside);
    // Each pass leaves times behind, which must not hide an entry from a later pass.
    for (end, now_ms) in [(TOP, 40), (b"a", 128), (TOP, 255), (TOP, 40)] {
        assert_eq!(due(engine, end, now_ms, limit).0, expected(end, now_ms), "at {now_ms}");
    }
    engine.check_summaries(b""..TOP).unwrap();
}
