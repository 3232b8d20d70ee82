//! Finds the end of a Memcached command: a line of tokens, which a storage command follows with a block of data.
//!
//! The tokens become the parser's arguments. A command whose data is too large ends with its line, and the parser then
//! skips the data as if it were a series of empty commands.
//!
//! A binary request has one argument: its header, extras and key. Its value is its data.

use super::{ParseLimits, Parser, Progress, ProtocolError, STRANGER_BULK_BYTES_MAX, place};
use crate::memcached::binary::{HEADER_BYTES, Header};
use crate::memcached::{Data, Verb};

/// The longest line that lists keys to retrieve.
const KEY_LIST_BYTES_MAX: usize = 8 << 20;

/// The longest other line. A valid one is shorter than 1 KiB.
const LINE_BYTES_MAX: usize = 8 << 10;

const LINE_END: &[u8] = b"\r\n";

impl Parser {
    /// Like [`Self::advance`], for Memcached's text protocol or its binary protocol.
    pub(crate) fn advance_memcached(
        &mut self,
        input: &[u8],
        limits: &ParseLimits,
        is_binary: bool,
    ) -> Result<Progress, ProtocolError> {
        if !self.complete && !input.is_empty() {
            self.complete = self.memcached_command(input, limits, is_binary)?;
        }
        Ok(if self.complete { Progress::Command } else { Progress::More })
    }

    /// The header of a complete binary request, its bytes up to the value, and its value.
    pub(crate) fn binary_request<'a>(&self, input: &'a [u8]) -> (Header, &'a [u8], Data<'a>) {
        let header = input
            .first_chunk()
            .and_then(Header::parse)
            .expect("the parser has accepted the header");
        let (head, value) = input[..self.at].split_at(header.head_bytes());
        (header, head, if self.skipped_bytes > 0 { Data::Skipped } else { Data::Block(value) })
    }

    /// The data of a complete Memcached command.
    pub(crate) fn memcached_data<'a>(&self, input: &'a [u8]) -> Data<'a> {
        match self.bulk {
            None if self.skipped_bytes > 0 => Data::Skipped,
            None => Data::Block(b""),
            Some(bytes) => {
                let block = &input[self.at - bytes..self.at];
                block.strip_suffix(LINE_END).map_or(Data::Unterminated, Data::Block)
            }
        }
    }

    /// Returns whether the command is complete.
    fn memcached_command(
        &mut self,
        input: &[u8],
        limits: &ParseLimits,
        is_binary: bool,
    ) -> Result<bool, ProtocolError> {
        if self.skipped_bytes > 0 {
            self.at = self.skipped_bytes.min(input.len());
            self.skipped_bytes -= self.at;
            return Ok(true);
        }
        let read_head = if is_binary { Self::binary_head } else { Self::memcached_line };
        if self.bulk.is_none() && !read_head(self, input, limits)? {
            return Ok(false);
        }
        let end = self.at + self.bulk.unwrap_or(0);
        let is_complete = input.len() >= end;
        if is_complete {
            self.at = end;
        }
        Ok(is_complete)
    }

    /// Notes the lengths of a binary request. Returns whether everything before its value has arrived.
    fn binary_head(&mut self, input: &[u8], limits: &ParseLimits) -> Result<bool, ProtocolError> {
        let Some(bytes) = input.first_chunk() else { return Ok(false) };
        let header = Header::parse(bytes).ok_or(ProtocolError::MemcachedHeader)?;
        let (head_bytes, value_bytes) = (header.head_bytes(), header.value_bytes);
        if limits.stranger && head_bytes - HEADER_BYTES + value_bytes > STRANGER_BULK_BYTES_MAX {
            return Err(ProtocolError::StrangerBulkLength);
        }
        if input.len() < head_bytes {
            return Ok(false);
        }
        self.places.push(place(0, head_bytes));
        self.at = head_bytes;
        if value_bytes > limits.bulk_bytes_max {
            self.skipped_bytes = value_bytes;
        } else {
            self.bulk = Some(value_bytes);
        }
        Ok(true)
    }

    /// Splits the line into tokens and notes the length of its data. Returns whether the line is complete.
    fn memcached_line(
        &mut self,
        input: &[u8],
        limits: &ParseLimits,
    ) -> Result<bool, ProtocolError> {
        let end = self.find(input, b'\n');
        check_length(&input[..end.unwrap_or(input.len())], limits)?;
        let Some(end) = end else { return Ok(false) };
        let line = input[..end].strip_suffix(b"\r").unwrap_or(&input[..end]);
        let mut offset = 0;
        for token in line.split(|byte| *byte == b' ') {
            if !token.is_empty() {
                self.places.push(place(offset, token.len()));
            }
            offset += token.len() + 1;
        }
        // A command without arguments is skipped, but memcached answers an empty line with an error.
        if self.places.is_empty() {
            self.places.push(place(0, 0));
        }
        self.at = end + 1;
        let tokens = self.arguments(input);
        let verb = Verb::of(tokens.get(0));
        if verb == Verb::Unknown && tokens.get(tokens.len() - 1).starts_with(b"HTTP/") {
            return Err(ProtocolError::Http);
        }
        match verb.data_bytes(tokens) {
            Some(bytes) if limits.stranger && bytes > STRANGER_BULK_BYTES_MAX => {
                return Err(ProtocolError::StrangerBulkLength);
            }
            Some(bytes) if bytes > limits.bulk_bytes_max => {
                self.skipped_bytes = bytes + LINE_END.len();
            }
            bytes => self.bulk = bytes.map(|bytes| bytes + LINE_END.len()),
        }
        Ok(true)
    }
}

/// Checks the length of a line, or of the part that has arrived.
fn check_length(line: &[u8], limits: &ParseLimits) -> Result<(), ProtocolError> {
    if line.len() <= LINE_BYTES_MAX {
        return Ok(());
    }
    let name = line[..LINE_BYTES_MAX].split(|byte| *byte == b' ').find(|token| !token.is_empty());
    let lists_keys = !limits.stranger && Verb::of(name.unwrap_or_default()).has_many_keys();
    let limit = if lists_keys { KEY_LIST_BYTES_MAX } else { LINE_BYTES_MAX };
    if line.len() <= limit { Ok(()) } else { Err(ProtocolError::MemcachedLine(limit)) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LIMITS: ParseLimits = ParseLimits {
        bulk_bytes_max: 8,
        command_bytes_max: usize::MAX,
        line_bytes_max: 0,
        arguments_max: 0,
        stranger: false,
    };

    /// Parses input that arrives in pieces of this size, and describes each command.
    fn commands(input: &[u8], piece_bytes: usize, limits: &ParseLimits) -> Vec<String> {
        let (mut parser, mut begin, mut found) = (Parser::default(), 0, Vec::new());
        let is_binary = input[0] == 0x80;
        for pieces in 1..=input.len().div_ceil(piece_bytes) {
            loop {
                let rest = &input[begin..input.len().min(pieces * piece_bytes)];
                match parser.advance_memcached(rest, limits, is_binary) {
                    Ok(Progress::More) => break,
                    Ok(Progress::Command) if parser.arguments(rest).is_empty() => {}
                    Ok(Progress::Command) if is_binary => {
                        let (_, head, data) = parser.binary_request(rest);
                        found.push(format!("{} {data:?}", head[HEADER_BYTES..].escape_ascii()));
                    }
                    Ok(Progress::Command) => {
                        let tokens: Vec<_> = parser.arguments(rest).skip(0).collect();
                        let data = match parser.memcached_data(rest) {
                            Data::Block(block) => block.escape_ascii().to_string(),
                            other => format!("{other:?}"),
                        };
                        found.push(format!("{} [{data}]", tokens.join(&b',').escape_ascii()));
                    }
                    Err(error) => return [found, vec![format!("{error:?}")]].concat(),
                }
                begin += parser.finish();
            }
        }
        found
    }

    #[test]
    fn data_is_read_by_its_length_and_too_much_is_skipped() {
        let input = b"  set  k 0 0 4 \r\na\r\nb\r\nms k 1\nxyzset k 0 0 9\r\nget nope\n\r\n\r\nset k 0 0 -1\r\nmn\n";
        let expected = [
            r"set,k,0,0,4 [a\r\nb]",
            "ms,k,1 [Unterminated]",
            "set,k,0,0,9 [Skipped]",
            " []",
            "set,k,0,0,-1 []",
            "mn []",
        ];
        assert_eq!(commands(input, input.len(), &LIMITS), expected);
    }

    #[test]
    fn only_a_list_of_keys_from_a_known_user_may_be_long() {
        let line = |start: &str, bytes| [start.as_bytes(), &b"k".repeat(bytes), b"\r\n"].concat();
        let stranger = ParseLimits { stranger: true, ..LIMITS };
        let too_long = |limit| vec![format!("MemcachedLine({limit})")];
        assert!(commands(&line(" gat 0 ", 9_000), 4_096, &LIMITS)[0].starts_with("gat,0,kkk"));
        assert_eq!(commands(&line("get ", 9_000), 4_096, &stranger), too_long(LINE_BYTES_MAX));
        assert_eq!(commands(&line("delete ", 9_000), 4_096, &LIMITS), too_long(LINE_BYTES_MAX));
        assert_eq!(
            commands(&line("get ", 8 << 20), 1 << 20, &LIMITS),
            too_long(KEY_LIST_BYTES_MAX)
        );
        assert_eq!(commands(b"set k 0 0 99999\r\n", 99, &stranger), ["StrangerBulkLength"]);
    }

    /// A binary request with a key of one byte, and a header that declares a body of this length.
    fn packet(body_bytes: u32, body: &[u8]) -> Vec<u8> {
        [&[0x80, 1, 0, 1, 0, 0, 0, 0][..], &body_bytes.to_be_bytes(), &[0; 12], body].concat()
    }

    #[test]
    fn a_binary_value_is_read_by_its_length_and_too_much_is_skipped() {
        let input = [packet(2, b"a\n"), packet(10, b"b123456789"), packet(1, b"c"), packet(0, b"")]
            .concat();
        for piece_bytes in 1..=input.len() {
            let expected = ["a Block([10])", "b Skipped", "c Block([])", "MemcachedHeader"];
            assert_eq!(commands(&input, piece_bytes, &LIMITS), expected);
        }
        let then_text = [packet(1, b"a"), b"get a-key-with-a-long-name\r\n".to_vec()].concat();
        assert_eq!(commands(&then_text, 1, &LIMITS), ["a Block([])", "MemcachedHeader"]);
        let stranger = ParseLimits { stranger: true, ..LIMITS };
        assert_eq!(commands(&packet(16_385, b""), 1, &stranger), ["StrangerBulkLength"]);
    }

    #[test]
    fn http_is_recognised() {
        assert_eq!(commands(b"POST / HTTP/1.1\r\n\r\nflush_all\r\n", 1, &LIMITS), ["Http"]);
    }

    fn fragments() -> impl Strategy<Value = Vec<u8>> {
        let known = [
            "set k 0 0 ",
            "ms k ",
            "cas k 1 1 2 ",
            "get ",
            "noreply",
            "1",
            "2",
            "12",
            "-",
            " ",
            "\r\n",
            "\n",
            "\r",
        ];
        let known = proptest::sample::select(known.to_vec()).prop_map(|it| it.as_bytes().to_vec());
        let fragment = prop_oneof![9 => known, 1 => any::<u8>().prop_map(|byte| vec![byte])];
        proptest::collection::vec(fragment, 1..40).prop_map(|all| all.concat())
    }

    proptest! {
        #[test]
        fn the_commands_do_not_depend_on_how_the_input_arrives(input in fragments(), piece_bytes in 1_usize..9) {
            prop_assert_eq!(commands(&input, piece_bytes, &LIMITS), commands(&input, input.len(), &LIMITS));
        }
    }
}
