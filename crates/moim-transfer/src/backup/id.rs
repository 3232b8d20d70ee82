//! The id of a backup: the UTC time at which it began, such as `20260314T021500.123456Z`.
//!
//! Ids sort by time. The microseconds keep backups apart that a scheduler starts together.

use std::time::{SystemTime, UNIX_EPOCH};

use time::{Date, OffsetDateTime};

/// The shape of an id. Each 0 stands for a digit.
const SHAPE: &str = "00000000T000000.000000Z";

/// The current Unix time in microseconds.
pub(super) fn now_us() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX)
}

/// The id of a new run. It sorts after the newest id, even if this machine's clock is behind. Runs on
/// such a machine get different ids, because the distance is random.
pub(super) fn after(newest: Option<&String>, now_us: u64) -> String {
    match newest.and_then(|newest| parse(newest)) {
        Some(newest_us) if newest_us >= now_us => format(newest_us + fastrand::u64(1..=1_000_000)),
        _ => format(now_us),
    }
}

/// The id for a Unix time in microseconds.
pub(super) fn format(time_us: u64) -> String {
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(time_us) * 1_000);
    let time = time.unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (year, month, day) = (time.year(), u8::from(time.month()), time.day());
    let (hour, minute, second, micros) = time.to_hms_micro();
    format!("{year:04}{month:02}{day:02}T{hour:02}{minute:02}{second:02}.{micros:06}Z")
}

/// The Unix time of an id in microseconds, or `None` if the text is not an id.
pub(super) fn parse(id: &str) -> Option<u64> {
    let fits = |(byte, shape): (u8, u8)| byte == shape || (shape == b'0' && byte.is_ascii_digit());
    if id.len() != SHAPE.len() || !id.bytes().zip(SHAPE.bytes()).all(fits) {
        return None;
    }
    let pair = |at: usize| id[at..at + 2].parse::<u8>().ok();
    let date = Date::from_calendar_date(id[..4].parse().ok()?, pair(4)?.try_into().ok()?, pair(6)?);
    let time = date.ok()?.with_hms_micro(pair(9)?, pair(11)?, pair(13)?, id[16..22].parse().ok()?);
    u64::try_from(time.ok()?.assume_utc().unix_timestamp_nanos() / 1_000).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_a_utc_time() {
        assert_eq!(format(1_709_251_199_000_042), "20240229T235959.000042Z");
        assert_eq!(parse("20240229T235959.000042Z"), Some(1_709_251_199_000_042));
        for wrong in
            ["", "20230229T235959.000042Z", "../40229T235959.000042Z", "2024é29T235959.000042Z"]
        {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
