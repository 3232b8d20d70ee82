//! The value of the setting `notify-keyspace-events`.

use std::fmt;

/// A kind of event, or one of the two kinds of channel. The numbers are bits in the cluster record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Commands for keys of any type.
    Generic = 0,
    /// String commands.
    String = 1,
    /// List commands.
    List = 2,
    /// Set commands.
    Set = 3,
    /// Hash commands.
    Hash = 4,
    /// Sorted set commands.
    SortedSet = 5,
    /// A key has expired.
    Expired = 6,
    /// Keys that were evicted.
    Evicted = 7,
    /// Stream commands.
    Stream = 8,
    /// Accepted, although Moim has no modules.
    Module = 9,
    /// A key was created.
    New = 10,
    /// The channels that are named after keys.
    Keyspace = 11,
    /// The channels that are named after events.
    Keyevent = 12,
    /// A command has read a missing key.
    Miss = 13,
}

/// The letter of each class, in the order of their numbers. Redis lists them in that order too.
const LETTERS: &str = "g$lshzxetdnKEm";

/// The classes that the letter `A` stands for.
const ALL: u16 = (1 << Class::New as u16) - 1;

/// A set of classes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Classes(u16);

impl Classes {
    /// Parses Redis's letters. Returns `None` if one is unknown.
    pub fn parse(text: &str) -> Option<Self> {
        let bits_of =
            |letter| if letter == 'A' { Some(ALL) } else { LETTERS.find(letter).map(|at| 1 << at) };
        text.chars().try_fold(0, |bits, letter| Some(bits | bits_of(letter)?)).map(Self)
    }

    /// The set with these bits, if all of them are assigned.
    pub fn from_bits(bits: u16) -> Option<Self> {
        (bits >> LETTERS.len() == 0).then_some(Self(bits))
    }

    /// One bit for each class.
    pub fn bits(self) -> u16 {
        self.0
    }

    /// Whether the set has this class.
    pub fn has(self, class: Class) -> bool {
        self.0 & (1 << class as u16) != 0
    }

    /// Whether any message can result. That takes a kind of event and a kind of channel.
    pub fn is_active(self) -> bool {
        let channels = 1 << Class::Keyspace as u16 | 1 << Class::Keyevent as u16;
        self.0 & channels != 0 && self.0 & !channels != 0
    }

    /// Whether the events of a write depend on what the key held, even if the write does not.
    pub fn need_reads(self) -> bool {
        self.has(Class::New) || self.has(Class::Expired)
    }
}

impl fmt::Display for Classes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bits = self.0;
        if bits & ALL == ALL {
            f.write_str("A")?;
            bits &= !ALL;
        }
        let mut letters = LETTERS.char_indices().filter(|(at, _)| bits >> at & 1 == 1);
        letters.try_for_each(|(_, letter)| write!(f, "{letter}"))
    }
}
