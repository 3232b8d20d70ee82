//! Reads the few fields of a certificate that Moim reports (RFC 5280, section 4.1).
//!
//! Only the operator's own files are read here, and certificates that rustls has already verified.

use std::time::SystemTime;

use time::{Date, Month, OffsetDateTime};

pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const SEQUENCE: u8 = 0x30;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const VERSION: u8 = 0xa0;

/// The period in which a certificate is valid, in Unix seconds. Both ends are included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The first second.
    pub from_s: i64,
    /// The last second.
    pub until_s: i64,
}

impl Validity {
    /// Returns the period in which both certificates are valid.
    pub(crate) fn intersection(self, other: Self) -> Self {
        Self { from_s: self.from_s.max(other.from_s), until_s: self.until_s.min(other.until_s) }
    }

    /// Says why the certificate is not valid at this time, if it is not.
    pub fn problem(self, now_s: i64) -> Option<String> {
        match () {
            () if now_s > self.until_s => Some(format!("expired on {}", format_time(self.until_s))),
            () if now_s < self.from_s => {
                Some(format!("is not valid before {}", format_time(self.from_s)))
            }
            () => None,
        }
    }
}

/// Returns the machine's time in Unix seconds.
pub fn now_s() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed()
}

/// Formats Unix seconds as `2026-01-31 23:59:59 UTC`.
pub fn format_time(unix_s: i64) -> String {
    let Ok(at) = OffsetDateTime::from_unix_timestamp(unix_s) else {
        return format!("Unix time {unix_s}");
    };
    let (hour, minute, second) = at.to_hms();
    format!("{} {hour:02}:{minute:02}:{second:02} UTC", at.date())
}

/// The fields of a certificate. Names stay encoded, because they are only compared.
#[derive(Debug)]
pub(crate) struct Fields<'a> {
    pub(crate) is_version_1: bool,
    pub(crate) issuer: &'a [u8],
    pub(crate) validity: Validity,
    pub(crate) subject: &'a [u8],
    /// The whole `SubjectPublicKeyInfo`.
    pub(crate) public_key: &'a [u8],
}

impl<'a> Fields<'a> {
    /// Returns `None` if the bytes are not a certificate.
    pub(crate) fn of(mut der: &'a [u8]) -> Option<Self> {
        let mut certificate = take(&mut der, SEQUENCE)?;
        let fields = &mut take(&mut certificate, SEQUENCE)?;
        let is_version_1 = take(fields, VERSION).is_none();
        let (_serial, _algorithm) = (take(fields, INTEGER)?, take(fields, SEQUENCE)?);
        let issuer = take(fields, SEQUENCE)?;
        let times = &mut take(fields, SEQUENCE)?;
        let validity = Validity { from_s: take_time(times)?, until_s: take_time(times)? };
        let (subject, rest) = (take(fields, SEQUENCE)?, *fields);
        take(fields, SEQUENCE)?;
        let public_key = &rest[..rest.len() - fields.len()];
        Some(Self { is_version_1, issuer, validity, subject, public_key })
    }
}

/// Removes the first DER element and returns its contents. Changes nothing if it has another tag.
pub(crate) fn take<'a>(der: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    let (&first, rest) = der.strip_prefix(&[tag])?.split_first()?;
    let (length, rest) = match first {
        0..=0x7f => (usize::from(first), rest),
        0x81..=0x83 => {
            let (digits, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
            (digits.iter().fold(0, |length, &digit| length << 8 | usize::from(digit)), rest)
        }
        _ => return None,
    };
    let (contents, rest) = rest.split_at_checked(length)?;
    *der = rest;
    Some(contents)
}

fn take_time(der: &mut &[u8]) -> Option<i64> {
    let text = take(der, UTC_TIME).or_else(|| take(der, GENERALIZED_TIME))?;
    let (pairs, []) = text.strip_suffix(b"Z")?.as_chunks::<2>() else { return None };
    let number = |pair: &[u8; 2]| str::from_utf8(pair).ok()?.parse::<u8>().ok();
    let numbers: Vec<u8> = pairs.iter().map(number).collect::<Option<_>>()?;
    let (year, &[month, day, hour, minute, second]) = numbers.split_last_chunk()?;
    let year = match *year {
        [year @ 50..=99] => 1900 + i32::from(year),
        [year] => 2000 + i32::from(year),
        [century, year] => 100 * i32::from(century) + i32::from(year),
        _ => return None,
    };
    let date = Date::from_calendar_date(year, Month::try_from(month).ok()?, day).ok()?;
    Some(date.with_hms(hour, minute, second).ok()?.assume_utc().unix_timestamp())
}
