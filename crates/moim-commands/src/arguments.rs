//! The arguments of a command. They borrow from the input buffer, and are copied if they must outlive it.

use bytes::Bytes;
use moim_core::codec::{DecodeError, Put as _, Reader};

use crate::{Reply, double, not_a_float, not_an_integer, number};

/// An abridged command has at most this many arguments, and this many bytes of each.
const ABRIDGED_COUNT_MAX: usize = 32;
const ABRIDGED_BYTES_MAX: usize = 128;

/// The offset and length of an argument.
pub type ArgumentSpan = (u32, u32);

/// The arguments of a complete command, its name first.
#[derive(Clone, Copy, Debug)]
pub struct Arguments<'a> {
    bytes: &'a [u8],
    places: &'a [ArgumentSpan],
}

impl<'a> Arguments<'a> {
    /// Creates the arguments from a buffer and their positions in it.
    pub fn new(bytes: &'a [u8], places: &'a [ArgumentSpan]) -> Self {
        Self { bytes, places }
    }

    /// Returns the number of arguments, including the command's name.
    pub fn len(self) -> usize {
        self.places.len()
    }

    /// Returns an argument, or an empty slice if the index is out of range. The arity check prevents that case.
    pub fn get(self, index: usize) -> &'a [u8] {
        let Some(&(offset, length)) = self.places.get(index) else { return &[] };
        &self.bytes[offset as usize..][..length as usize]
    }

    /// Whether there is not even a name.
    pub fn is_empty(self) -> bool {
        self.places.is_empty()
    }

    /// Whether an argument is this word, in any case.
    pub fn is(self, index: usize, word: &str) -> bool {
        self.get(index).eq_ignore_ascii_case(word.as_bytes())
    }

    /// An argument as an integer, or Redis's error.
    pub fn integer(self, index: usize) -> Result<i64, Reply> {
        number::integer(self.get(index)).ok_or_else(not_an_integer)
    }

    /// An argument as a 64-bit float that may be infinite, or Redis's error.
    pub fn double(self, index: usize) -> Result<f64, Reply> {
        double::strict(self.get(index)).ok_or_else(not_a_float)
    }

    /// The timeout of a blocking command, which is given in seconds, or Redis's error. Zero means no timeout.
    #[expect(clippy::cast_possible_truncation, reason = "the cast saturates, and that is checked")]
    pub fn timeout_ms(self, index: usize) -> Result<u64, Reply> {
        let seconds = double::strict(self.get(index))
            .ok_or_else(|| Reply::error("ERR timeout is not a float or out of range"))?;
        match (seconds * 1_000.0).ceil() as i64 {
            i64::MAX => Err(Reply::error("ERR timeout is out of range")),
            milliseconds => {
                u64::try_from(milliseconds).or(Err(Reply::error("ERR timeout is negative")))
            }
        }
    }

    /// The arguments from one on, numbered from zero again.
    #[must_use]
    pub fn tail(self, first: usize) -> Self {
        Self { places: self.places.get(first..).unwrap_or_default(), ..self }
    }

    /// A copy of an argument.
    pub fn bytes(self, index: usize) -> Bytes {
        Bytes::copy_from_slice(self.get(index))
    }

    /// Iterates over the arguments after the first `count`.
    pub fn skip(self, count: usize) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        let rest = self.places.get(count..).unwrap_or_default();
        rest.iter().map(move |&(offset, length)| &self.bytes[offset as usize..][..length as usize])
    }
}

/// Arguments that outlive the buffer they arrived in: those of a queued command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedArguments {
    /// Clones share the bytes, because a command is cloned for each attempt.
    bytes: Bytes,
    places: Box<[ArgumentSpan]>,
}

impl OwnedArguments {
    /// Appends the bytes that [`Self::decode`] reads.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.borrow().len() as u64);
        self.borrow().skip(0).for_each(|argument| out.put_length_prefixed(argument));
    }

    /// Reads a command that another node has sent.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let count = reader.count("number of arguments", reader.remaining())?;
        let arguments: Result<Vec<_>, _> = (0..count).map(|_| reader.slice("argument")).collect();
        Ok(Self::of(&arguments?))
    }

    /// Copies borrowed arguments.
    pub fn copy(arguments: Arguments<'_>) -> Self {
        Self::gather(arguments.skip(0))
    }

    /// Copies arguments from anywhere.
    pub fn gather<'a>(arguments: impl Iterator<Item = &'a [u8]> + Clone) -> Self {
        let length = arguments.clone().map(<[u8]>::len).sum();
        // Allocate exact sizes, because `weight` does not count spare capacity.
        let mut places = Vec::with_capacity(arguments.clone().count());
        let mut bytes = Vec::with_capacity(length);
        for argument in arguments {
            places.push(place(bytes.len(), argument.len()));
            bytes.extend_from_slice(argument);
        }
        Self { bytes: bytes.into(), places: places.into() }
    }

    /// Copies arguments for a log. Long and numerous ones are cut, as in Redis's slow log.
    pub fn abridged<'a>(arguments: impl ExactSizeIterator<Item = &'a [u8]> + Clone) -> Self {
        let count = arguments.len();
        let kept = if count > ABRIDGED_COUNT_MAX { ABRIDGED_COUNT_MAX - 1 } else { count };
        if kept == count && arguments.clone().all(|it| it.len() <= ABRIDGED_BYTES_MAX) {
            return Self::gather(arguments);
        }
        let cut = |word: &[u8]| match word.len().saturating_sub(ABRIDGED_BYTES_MAX) {
            0 => word.to_vec(),
            more => [&word[..ABRIDGED_BYTES_MAX], format!("... ({more} more bytes)").as_bytes()]
                .concat(),
        };
        let mut words: Vec<Vec<u8>> = arguments.take(kept).map(cut).collect();
        if kept < count {
            words.push(format!("... ({} more arguments)", count - kept).into_bytes());
        }
        Self::of(&words)
    }

    /// A command from its words.
    pub fn of<W: AsRef<[u8]>>(words: &[W]) -> Self {
        Self::gather(words.iter().map(AsRef::as_ref))
    }

    /// Returns a borrowed view of the arguments.
    pub fn borrow(&self) -> Arguments<'_> {
        Arguments { bytes: &self.bytes, places: &self.places }
    }

    /// Returns an argument without copying it. The result keeps the whole command in memory.
    pub fn shared(&self, index: usize) -> Bytes {
        self.bytes.slice_ref(self.borrow().get(index))
    }

    /// Returns the memory that the arguments use, in bytes.
    pub fn weight(&self) -> usize {
        self.bytes.len() + self.places.len() * size_of::<ArgumentSpan>()
    }
}

/// The span of an argument at this offset in its buffer.
pub fn place(offset: usize, length: usize) -> ArgumentSpan {
    let narrow = |number| u32::try_from(number).expect("the query buffer is limited to 4 GiB");
    (narrow(offset), narrow(length))
}
