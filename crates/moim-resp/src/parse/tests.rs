//! Tests of the parser with complete, split, invalid and random input.

use proptest::prelude::*;

use super::*;

const LIMITS: ParseLimits = ParseLimits {
    bulk_bytes_max: 1 << 20,
    command_bytes_max: 64 << 20,
    line_bytes_max: 64 * 1024,
    arguments_max: 1 << 20,
    stranger: false,
};

type Commands = (Vec<Vec<Vec<u8>>>, Option<ProtocolError>);

/// Parses input that arrives in pieces. Returns the commands, and the error that ended them.
fn parse(pieces: &[&[u8]], limits: &ParseLimits) -> Commands {
    let (mut parser, mut input, mut commands) = (Parser::default(), Vec::new(), Vec::new());
    for piece in pieces {
        input.extend_from_slice(piece);
        loop {
            match parser.advance(&input, limits) {
                Ok(Progress::More) => {
                    input.drain(..parser.pass_over(&input));
                    break;
                }
                Ok(Progress::Command) => {
                    let again = parser.advance(&input, limits);
                    assert_eq!(again, Ok(Progress::Command), "a complete command stays so");
                    let arguments = parser.arguments(&input).skip(0).map(<[u8]>::to_vec).collect();
                    commands.push(match parser.spoiled() {
                        Some(why) => vec![why.to_string().into_bytes()],
                        None => arguments,
                    });
                    input.drain(..parser.finish());
                }
                Err(error) => return (commands, Some(error)),
            }
        }
    }
    (commands, None)
}

fn check(input: &str, expected: &[&[&str]]) {
    let owned = |command: &&[&str]| command.iter().map(|text| text.as_bytes().to_vec()).collect();
    let expected: Vec<Vec<Vec<u8>>> = expected.iter().map(owned).collect();
    assert_eq!(parse(&[input.as_bytes()], &LIMITS), (expected, None), "{input:?}");
}

fn refused(input: &str, limits: &ParseLimits) -> String {
    let (_, error) = parse(&[input.as_bytes()], limits);
    error.map_or_else(|| format!("{input:?} was not refused"), |error| error.to_string())
}

#[test]
fn arrays_and_inline_commands() {
    check("*1\r\n$4\r\nPING\r\n*2\r\n$3\r\nGET\r\n$0\r\n\r\n", &[&["PING"], &["GET", ""]]);
    check("PING\r\nset a  \"b c\"\n", &[&["PING"], &["set", "a", "b c"]]);
    check("echo \"\\x41\\n\\\"\\q\" 'it\\'s \\n'\r\n", &[&["echo", "A\n\"q", "it's \\n"]]);
    check("set a \"\"\r\n", &[&["set", "a", ""]]);
    check("*0\r\n*-10\r\n\r\n \r\nPING\r\n", &[&[], &[], &[], &[], &["PING"]]);
    check("*2\r\n$3\r\nGET\r\n$5\r\nab", &[]);
}

#[test]
fn errors_are_those_of_redis() {
    for (input, text) in [
        ("*3000000000\r\n", "invalid multibulk length"),
        ("*1048577\r\n", "invalid multibulk length"),
        ("*x\r\n", "invalid multibulk length"),
        ("*1\r\n$-10\r\n", "invalid bulk length"),
        ("*1\r\n$2000000000\r\n", "invalid bulk length"),
        ("*1\r\n$99999999999999999999\r\n", "invalid bulk length"),
        ("*1\r\n$4x\r\n", "invalid bulk length"),
        ("*1\r\n*1\r\n$4\r\nPING\r\n", "expected '$', got '*'"),
        ("set a \"b\r\n", "unbalanced quotes in request"),
        ("set a \"b\"c\r\n", "unbalanced quotes in request"),
    ] {
        assert_eq!(refused(input, &LIMITS), format!("Protocol error: {text}"), "{input:?}");
    }
    let long = "1".repeat(LIMITS.line_bytes_max + 1);
    assert_eq!(refused(&long, &LIMITS), "Protocol error: too big inline request");
    assert_eq!(refused(&format!("*{long}"), &LIMITS), "Protocol error: too big mbulk count string");
    assert_eq!(
        refused(&format!("*1\r\n${long}"), &LIMITS),
        "Protocol error: too big bulk count string"
    );
}

#[test]
fn strangers_may_send_a_login_and_no_more() {
    let limits = ParseLimits { stranger: true, ..LIMITS };
    assert_eq!(refused("*100\r\n", &limits), "Protocol error: unauthenticated multibulk length");
    let large = refused("*1\r\n$100000\r\n", &limits);
    assert_eq!(large, "Protocol error: unauthenticated bulk length");
    assert_eq!(parse(&[b"*10\r\n$16384\r\n"], &limits), (Vec::new(), None));
}

#[test]
fn browsers_are_hung_up_on() {
    for input in ["POST / HTTP/1.1\r\nflushall\r\n", "Host: a\r\n", "*1\r\n$4\r\npost\r\n"] {
        assert_eq!(parse(&[input.as_bytes()], &LIMITS), (Vec::new(), Some(ProtocolError::Http)));
    }
}

#[test]
fn a_declared_count_allocates_nothing() {
    let mut parser = Parser::default();
    assert_eq!(parser.advance(b"*1048576\r\n", &LIMITS), Ok(Progress::More));
    assert_eq!(parser.places.capacity(), 0);
}

#[test]
fn an_oversized_command_is_skipped_without_buffering() {
    let limits = ParseLimits { bulk_bytes_max: 4, command_bytes_max: 100, ..LIMITS };
    let long = "x".repeat(50);
    let input = format!("*3\r\n$3\r\nSET\r\n$50\r\n{long}\r\n$1\r\na\r\nPING\r\n");
    let (mut parser, mut input, mut most) = (Parser::default(), input.as_bytes(), 0);
    let mut kept = Vec::new();
    while parser.advance(&kept, &limits) == Ok(Progress::More) {
        kept.drain(..parser.pass_over(&kept));
        let (next, rest) = input.split_at(1);
        kept.extend_from_slice(next);
        (input, most) = (rest, most.max(kept.len()));
    }
    assert_eq!(parser.spoiled(), Some(Spoiled::Argument(50)));
    assert!(most < 25, "{most} bytes were kept");
    kept.drain(..parser.finish());
    assert_eq!((kept.len(), input), (0, b"PING\r\n".as_slice()));
}

fn near_valid() -> impl Strategy<Value = Vec<u8>> {
    let number = prop_oneof![(-2_i64..6).prop_map(|n| n.to_string()), Just("x".to_owned())];
    let token = prop_oneof![
        4 => (any::<Vec<u8>>()).prop_map(|bytes| {
            [format!("${}\r\n", bytes.len()).as_bytes(), &bytes, b"\r\n"].concat()
        }),
        2 => number.clone().prop_map(|n| format!("*{n}\r\n").into_bytes()),
        1 => number.prop_map(|n| format!("${n}\r\n").into_bytes()),
        1 => "[ a-z\"'\\\\]{0,12}\r\n".prop_map(String::into_bytes),
        1 => any::<Vec<u8>>(),
    ];
    prop::collection::vec(token, 0..12).prop_map(|tokens| tokens.concat())
}

proptest! {
    #[test]
    fn cutting_changes_nothing(input in near_valid()) {
        for bulk_bytes_max in [LIMITS.bulk_bytes_max, 20] {
            let limits = ParseLimits { bulk_bytes_max, ..LIMITS };
            let whole = parse(&[&input], &limits);
            for at in 0..=input.len() {
                let halves = [&input[..at], &input[at..]];
                prop_assert_eq!(&parse(&halves, &limits), &whole, "cut at {}", at);
            }
            let bytes: Vec<&[u8]> = input.chunks(1).collect();
            prop_assert_eq!(&parse(&bytes, &limits), &whole, "byte by byte");
        }
    }

    #[test]
    fn any_bytes_are_answered(input: Vec<u8>, stranger: bool) {
        let _ = parse(&[&input], &ParseLimits { stranger, ..LIMITS });
    }

    #[test]
    fn commands_come_back_as_they_were_sent(commands in prop::collection::vec(
        prop::collection::vec(any::<Vec<u8>>(), 1..5), 0..5,
    )) {
        let mut input = Vec::new();
        for command in &commands {
            input.extend(format!("*{}\r\n", command.len()).bytes());
            for argument in command {
                input.extend(format!("${}\r\n", argument.len()).bytes());
                input.extend_from_slice(argument);
                input.extend(b"\r\n");
            }
        }
        prop_assert_eq!(parse(&[&input], &LIMITS), (commands, None));
    }
}
