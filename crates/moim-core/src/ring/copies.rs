//! A namespace's replication factor, given either as a total or per data centre.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use crate::quorum::COPIES_MAX;

/// The number of copies (N) that a namespace is configured with.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Copies {
    /// This many copies, placed without regard to data centres.
    Anywhere(u8),
    /// This many copies in each of the named data centres, and none elsewhere.
    Within(BTreeMap<String, u8>),
}

impl Copies {
    /// Returns the number of copies across all data centres.
    pub fn total(&self) -> u8 {
        match self {
            Self::Anywhere(n) => *n,
            Self::Within(centres) => centres.values().sum(),
        }
    }
}

impl From<u8> for Copies {
    fn from(n: u8) -> Self {
        Self::Anywhere(n)
    }
}

impl PartialEq<u8> for Copies {
    fn eq(&self, n: &u8) -> bool {
        *self == Self::Anywhere(*n)
    }
}

impl fmt::Display for Copies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let centres = match self {
            Self::Anywhere(n) => return write!(f, "{n}"),
            Self::Within(centres) => centres,
        };
        for (at, (centre, n)) in centres.iter().enumerate() {
            write!(f, "{}{centre}:{n}", if at > 0 { "," } else { "" })?;
        }
        Ok(())
    }
}

/// The reason that a number of copies is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CopiesError {
    /// The text is neither a number nor a list of data centres.
    #[error("expected a number such as 3, or copies per data centre such as seoul:3,oregon:2")]
    Form,
    /// A data centre is named twice.
    #[error("data centre '{0}' is named twice")]
    Twice(String),
    /// The number is zero or above [`COPIES_MAX`].
    #[error("1 to {COPIES_MAX} copies are possible, not {0}")]
    Count(u64),
}

impl Copies {
    /// Validates a number of copies for each data centre.
    pub fn within(centres: impl IntoIterator<Item = (String, u64)>) -> Result<Self, CopiesError> {
        let (mut within, mut total) = (BTreeMap::new(), 0_u64);
        for (centre, n) in centres {
            total = total.saturating_add(n);
            let count = u8::try_from(n).ok().filter(|n| (1..=COPIES_MAX).contains(n));
            let count = count.ok_or(CopiesError::Count(n))?;
            if within.insert(centre.clone(), count).is_some() {
                return Err(CopiesError::Twice(centre));
            }
        }
        if total == 0 || total > u64::from(COPIES_MAX) {
            return Err(CopiesError::Count(total));
        }
        Ok(Self::Within(within))
    }

    /// Validates a number of copies that is independent of data centres.
    pub fn anywhere(n: u64) -> Result<Self, CopiesError> {
        let count = u8::try_from(n).ok().filter(|count| (1..=COPIES_MAX).contains(count));
        count.map(Self::Anywhere).ok_or(CopiesError::Count(n))
    }
}

impl FromStr for Copies {
    type Err = CopiesError;

    fn from_str(text: &str) -> Result<Self, CopiesError> {
        if let Ok(n) = text.trim().parse() {
            return Self::anywhere(n);
        }
        let centre = |part: &str| {
            let (centre, n) = part.rsplit_once(':')?;
            let centre = centre.trim();
            (!centre.is_empty()).then_some((centre.to_owned(), n.trim().parse().ok()?))
        };
        Self::within(
            text.split(',').map(centre).collect::<Option<Vec<_>>>().ok_or(CopiesError::Form)?,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_printed_and_parsed() {
        for text in ["3", "oregon:2,seoul:3"] {
            assert_eq!(text.parse::<Copies>().unwrap().to_string(), text);
        }
        let spread: Copies = " seoul:3, oregon:2".parse().unwrap();
        assert_eq!((spread.total(), spread.to_string().as_str()), (5, "oregon:2,seoul:3"));
        let refused = |text: &str| text.parse::<Copies>().unwrap_err();
        assert_eq!(refused("0"), CopiesError::Count(0));
        assert_eq!(refused("a:9,b:9"), CopiesError::Count(18));
        assert_eq!(refused("a:1,a:1"), CopiesError::Twice("a".to_owned()));
        assert_eq!(refused("a:0"), CopiesError::Count(0));
        for text in ["", "many", "a:", ":3", "a:3,"] {
            assert!(refused(text) == CopiesError::Form, "{text}");
        }
    }
}
