//! Reads a snapshot through a buffer, with its offset and its checksum.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write as _};

use moim_commands::payload::extent::Input;
use moim_commands::payload::{Checksum, DumpError, PieceReader};

use crate::import::large::WHOLE_BYTES_MAX;
use crate::value::VALUE_BYTES_MAX;

/// Tests use a tiny buffer, so that every kind of item crosses its end.
const BUFFER_BYTES: usize = if cfg!(test) { 7 } else { 64 << 10 };

pub(super) struct Scanner<R> {
    input: R,
    buffer: Vec<u8>,
    /// The bytes of the buffer that have been consumed.
    position: usize,
    /// The offset of the buffer in the file.
    buffer_offset: u64,
    /// The checksum of all bytes before the buffer.
    checksum: Checksum,
    /// The bytes that were consumed since [`Self::capture`] began, and whether those are all.
    captured: Option<(Vec<u8>, bool)>,
    /// Whether the captured value may move into a temporary file.
    may_spill: bool,
    /// That file. After [`Self::capture`], it has the whole value.
    pub(super) spilled: Option<File>,
    failure: Option<String>,
}

impl<R: Read> Scanner<R> {
    pub(super) fn new(input: R) -> Self {
        Self {
            input,
            buffer: Vec::new(),
            position: 0,
            buffer_offset: 0,
            checksum: Checksum::default(),
            captured: None,
            may_spill: false,
            spilled: None,
            failure: None,
        }
    }

    pub(super) fn offset(&self) -> u64 {
        self.buffer_offset + self.position as u64
    }

    /// The checksum of all bytes that have been consumed.
    pub(super) fn checksum(&self) -> u64 {
        let mut checksum = self.checksum.clone();
        checksum.update(&self.buffer[..self.position]);
        checksum.value()
    }

    /// Why no more bytes could be read, if that has happened.
    pub(super) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], DumpError> {
        let mut bytes = [0; N];
        for byte in &mut bytes {
            *byte = self.byte()?;
        }
        Ok(bytes)
    }

    /// Returns `first` and the bytes that `walk` consumes, and whether those are all. Of a value that is too large,
    /// only the start is kept. A large collection is in [`Self::spilled`] instead.
    pub(super) fn capture(
        &mut self,
        first: u8,
        walk: impl FnOnce(&mut Self) -> Result<(), DumpError>,
    ) -> Result<(Vec<u8>, bool), DumpError> {
        let mut bytes = Vec::with_capacity(64);
        bytes.push(first);
        self.captured = Some((bytes, true));
        (self.may_spill, self.spilled) = (PieceReader::can_read(first), None);
        let walked =
            walk(self).and_then(|()| if self.spilled.is_some() { self.spill() } else { Ok(()) });
        let captured = self.captured.take().unwrap_or_default();
        walked.map(|()| captured)
    }

    /// Consumes at least one byte, and at most `wanted`.
    fn consume(&mut self, wanted: u64) -> Result<&[u8], DumpError> {
        if self.position == self.buffer.len() {
            self.refill()?;
            if self.may_spill
                && self.captured.as_ref().is_some_and(|it| it.0.len() > WHOLE_BYTES_MAX)
            {
                self.spill()?;
            }
        }
        let wanted = usize::try_from(wanted).unwrap_or(usize::MAX);
        let available = &self.buffer[self.position..];
        let bytes = &available[..wanted.min(available.len())];
        self.position += bytes.len();
        if let Some((captured, is_whole @ true)) = &mut self.captured {
            *is_whole = captured.len().saturating_add(wanted) <= VALUE_BYTES_MAX;
            captured.extend_from_slice(bytes);
        }
        Ok(bytes)
    }

    /// Moves the captured bytes into the temporary file.
    fn spill(&mut self) -> Result<(), DumpError> {
        let Some((captured, _)) = &mut self.captured else { return Ok(()) };
        let mut write = || -> io::Result<()> {
            let file = self.spilled.take().map_or_else(tempfile::tempfile, Ok)?;
            self.spilled.insert(file).write_all(captured.drain(..).as_slice())
        };
        write().map_err(|error| {
            self.failure = Some(format!(
                "a temporary file could not be written ({error}; set TMPDIR to a larger disk)"
            ));
            DumpError::Content
        })
    }

    fn refill(&mut self) -> Result<(), DumpError> {
        self.checksum.update(&self.buffer);
        self.buffer_offset += self.buffer.len() as u64;
        self.position = 0;
        self.buffer.resize(BUFFER_BYTES, 0);
        let read = loop {
            match self.input.read(&mut self.buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                other => break other,
            }
        };
        self.buffer.truncate(*read.as_ref().unwrap_or(&0));
        self.failure = match read {
            Ok(0) => Some(format!("the file is incomplete: it ended at offset {}", self.offset())),
            Ok(_) => return Ok(()),
            Err(error) => Some(format!("an error occurred at offset {} ({error})", self.offset())),
        };
        Err(DumpError::Content)
    }
}

impl<R: Read> Input for Scanner<R> {
    fn byte(&mut self) -> Result<u8, DumpError> {
        self.consume(1).map(|bytes| bytes[0])
    }

    fn skip(&mut self, mut bytes: u64) -> Result<(), DumpError> {
        while bytes > 0 {
            bytes -= self.consume(bytes)?.len() as u64;
        }
        Ok(())
    }
}
