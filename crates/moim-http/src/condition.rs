//! Conditional writes in consistent namespaces: `If-Match` and `If-None-Match` (RFC 9110, section 13).

use hyper::header::{self, HeaderMap, HeaderName};
use moim_core::clock::Hlc;
use moim_core::object::Draft;
use moim_protocol::Outcome;
use moim_protocol::api::{Action, Expiry, Failure, Intent};
use moim_protocol::consistent::{Operation, Precondition};

use super::operation::{self, NamespacedKey, Wanted, Written};
use super::problem::{Kind, Refusal};
use super::site::Site;

/// How often a write with a list in `If-None-Match` is tried while other clients change the key.
const ATTEMPTS_MAX: usize = 8;

/// The entity tag of a version in a consistent namespace.
pub(super) fn entity_tag(version: Hlc) -> String {
    format!("\"{}\"", version.as_u64())
}

/// The value of one conditional header.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Tags {
    /// `*`, which matches every key that exists.
    Any,
    /// The versions that the list names. Tags that cannot match are left out.
    Versions(Vec<Hlc>),
}

/// The conditional headers of a write. At least one is present.
#[derive(Debug)]
pub(super) struct Condition {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
}

impl Condition {
    /// Parses the condition of a request. A condition that the server would not enforce is rejected.
    pub(super) fn of(headers: &HeaderMap, place: &NamespacedKey) -> Result<Option<Self>, Refusal> {
        let names = [header::IF_MATCH, header::IF_NONE_MATCH, header::IF_UNMODIFIED_SINCE];
        let Some(name) = names.into_iter().find(|name| headers.contains_key(name)) else {
            return Ok(None);
        };
        if !place.is_consistent {
            return Err(Kind::NotServed.because(format!(
                "{name}: conditional writes need a consistent namespace; create one with `moim namespace create NAME \
                 mode=consistent`. In a siblings namespace, send X-Moim-Context to replace exactly what you read"
            )));
        }
        // If-Match takes the place of If-Unmodified-Since (RFC 9110, 13.1.4).
        if headers.contains_key(header::IF_UNMODIFIED_SINCE)
            && !headers.contains_key(header::IF_MATCH)
        {
            let why = "If-Unmodified-Since is not supported; send If-Match with the key's ETag";
            return Err(Kind::NotServed.because(why));
        }
        let if_match = Tags::of(headers, &header::IF_MATCH)?;
        Ok(Some(Self { if_match, if_none_match: Tags::of(headers, &header::IF_NONE_MATCH)? }))
    }

    /// Writes the value, or deletes the key, if the condition holds.
    pub(super) async fn write(
        self,
        site: &Site,
        place: &NamespacedKey,
        value: Option<(Draft, Expiry)>,
        wanted: Wanted,
    ) -> Result<Written, Refusal> {
        let action = |condition| {
            Action::Consistent(Box::new(Operation::WriteIf { value: value.clone(), condition }))
        };
        if let Some(condition) = self.precondition() {
            return operation::write(site, place, action(condition), wanted).await;
        }
        // The node has no condition for "any version but these". So the key is read, and written if it has not changed.
        for _ in 0..ATTEMPTS_MAX {
            let version = match place.send(site, Action::Peek, wanted).await? {
                Outcome::Found(found) => found.versions.first().map(|version| version.written),
                Outcome::Failed(failure) => return Err(site.refuse(&failure, Intent::Write)),
                _ => return Err(operation::unexpected()),
            };
            if !self.holds(version) {
                return Err(site.refuse(&Failure::ConditionFailed, Intent::Write));
            }
            let unchanged =
                version.map_or(Precondition::Missing, |it| Precondition::Version(vec![it]));
            match place.send(site, action(unchanged), wanted).await? {
                Outcome::Failed(Failure::ConditionFailed) => {}
                outcome => return operation::written(site, place, outcome),
            }
        }
        let mut problem = Kind::TooManyRequests.because(format!(
            "other clients changed the key {ATTEMPTS_MAX} times while If-None-Match was checked; nothing was written, \
             retry later"
        ));
        (problem.maybe_applied, problem.retry_after_s) = (Some(false), Some(1));
        Err(problem)
    }

    /// Whether the condition holds for a key with this version. A missing key has none.
    fn holds(&self, version: Option<Hlc>) -> bool {
        let matches = |tags: &Tags| match tags {
            Tags::Any => version.is_some(),
            Tags::Versions(versions) => version.is_some_and(|it| versions.contains(&it)),
        };
        self.if_match.as_ref().is_none_or(matches)
            && !self.if_none_match.as_ref().is_some_and(matches)
    }

    /// The same condition in the node's terms, if the node has one for it.
    fn precondition(&self) -> Option<Precondition> {
        match (&self.if_match, &self.if_none_match) {
            (Some(Tags::Versions(versions)), _) => {
                let allowed = versions.iter().copied().filter(|&it| self.holds(Some(it)));
                Some(Precondition::Version(allowed.collect()))
            }
            (Some(Tags::Any), None) => Some(Precondition::Exists),
            (None, Some(Tags::Any)) => Some(Precondition::Missing),
            _ => None,
        }
    }
}

impl Tags {
    /// Parses all lines of a header as one list.
    fn of(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Self>, Refusal> {
        let lines: Vec<_> =
            headers.get_all(name).iter().map(header::HeaderValue::as_bytes).collect();
        if lines.is_empty() {
            return Ok(None);
        }
        let tags = Self::parse(&lines.join(&b','), name == header::IF_NONE_MATCH);
        tags.map(Some).ok_or_else(|| {
            Kind::BadRequest.because(format!(
                "{name} must be * or a list of at most {} entity tags; send the ETag of a response with its quotes",
                Precondition::VERSIONS_MAX
            ))
        })
    }

    /// Parses a list. A weak tag matches only in a weak comparison, which `If-None-Match` uses.
    fn parse(list: &[u8], is_weak_comparison: bool) -> Option<Self> {
        let mut rest = list.trim_ascii();
        if rest == b"*" {
            return Some(Self::Any);
        }
        let (mut versions, mut count) = (Vec::new(), 0);
        while !rest.is_empty() {
            if let Some(after_comma) = rest.strip_prefix(b",") {
                rest = after_comma.trim_ascii_start();
                continue;
            }
            let weak = rest.strip_prefix(b"W/");
            let quoted = weak.unwrap_or(rest).strip_prefix(b"\"")?;
            let (text, tail) = quoted.split_at(quoted.iter().position(|&byte| byte == b'"')?);
            versions.extend(version_of(text).filter(|_| weak.is_none() || is_weak_comparison));
            (rest, count) = (tail[1..].trim_ascii_start(), count + 1);
            if count > Precondition::VERSIONS_MAX || rest.first().is_some_and(|&byte| byte != b',')
            {
                return None;
            }
        }
        Some(Self::Versions(versions))
    }
}

/// The version that the text of a tag names. Tags are compared as text, so `07` does not name version 7.
fn version_of(text: &[u8]) -> Option<Hlc> {
    let number: u64 = str::from_utf8(text).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == text).then(|| Hlc::from_u64(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn versions(numbers: &[u64]) -> Tags {
        Tags::Versions(numbers.iter().copied().map(Hlc::from_u64).collect())
    }

    #[test]
    fn a_list_names_only_the_versions_that_can_match() {
        let list = br#", "1" ,W/"2","a,b",, "03", "+4", "5""#;
        assert_eq!(Tags::parse(list, false), Some(versions(&[1, 5])));
        assert_eq!(Tags::parse(list, true), Some(versions(&[1, 2, 5])));
        assert_eq!(Tags::parse(b" * ", false), Some(Tags::Any));
        assert_eq!(Tags::parse(b"", false), Some(versions(&[])));
    }

    #[test]
    fn malformed_and_long_lists_are_rejected() {
        let list = |count| vec!["\"1\""; count].join(",");
        assert!(Tags::parse(list(Precondition::VERSIONS_MAX).as_bytes(), false).is_some());
        let long = list(Precondition::VERSIONS_MAX + 1);
        for list in ["1", "\"1", "\"1\" \"2\"", "*, \"1\"", "w/\"1\"", "W/", &long] {
            assert_eq!(Tags::parse(list.as_bytes(), true), None, "{list}");
        }
    }
}
