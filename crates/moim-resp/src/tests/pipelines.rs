//! Tests with clients that write a whole pipeline before they read, as most libraries do, and with commands that are
//! too large.

use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::harness::{Client, Ports, encode, on_loop};
use crate::RespSettings;

fn with<F: Future<Output = ()>>(settings: RespSettings, test: impl FnOnce(Ports) -> F) {
    on_loop(async {
        let ports = Ports::of_staged_anew(settings).await;
        test(ports).await;
    });
}

/// Reads until the server closes the connection or is silent for a second.
async fn rest(client: &mut Client) -> Vec<u8> {
    let mut bytes = Vec::new();
    let silence = Duration::from_secs(1);
    while let Ok(Ok(1..)) = tokio::time::timeout(silence, client.stream.read_buf(&mut bytes)).await
    {
    }
    bytes
}

#[test]
#[ignore = "slow"]
fn a_pipeline_may_be_written_whole_before_anything_is_read() {
    with(
        RespSettings { buffers_bytes_max: 64 << 20, ..RespSettings::default() },
        |ports| async move {
            let mut client = Client::connect(ports.plain).await;
            assert_eq!(client.ask(&["SET a «200»"]).await, ["+OK"]);
            let reply = [b"$200\r\n".as_slice(), &[b'x'; 200], b"\r\n"].concat();
            client.stream.write_all(&encode("GET a").repeat(200_000)).await.unwrap();
            let answers = rest(&mut client).await;
            assert_eq!(answers.len(), 200_000 * reply.len());
            assert!(
                answers.chunks(reply.len()).all(|answer| answer == reply),
                "replies are mixed up"
            );
            client.stream.write_all(&encode("SET b 1").repeat(200_000)).await.unwrap();
            let answers = rest(&mut client).await;
            assert!(answers == b"+OK\r\n".repeat(200_000), "{} bytes", answers.len());
            assert_eq!(client.ask(&["PING"]).await, ["+PONG"]);
            assert_eq!(ports.server.stats().buffers_bytes, 0, "everything was given back");
        },
    );
}

#[test]
fn replies_wait_for_a_client_that_reads_late() {
    let settings = RespSettings { unread_timeout_ms: 100, ..RespSettings::default() };
    with(settings, |ports| async move {
        let mut client = Client::connect(ports.plain).await;
        assert_eq!(client.ask(&["SET a «100000»"]).await, ["+OK"]);
        client.stream.write_all(&encode("GET a").repeat(150)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_eq!(rest(&mut client).await.len(), 150 * (100_000 + 11));
    });
}

#[test]
fn a_client_that_overflows_the_buffers_gets_an_error() {
    let settings = RespSettings {
        buffers_bytes_max: 4 << 20,
        unread_timeout_ms: 300,
        ..RespSettings::default()
    };
    with(settings, |ports| async move {
        let mut client = Client::connect(ports.plain).await;
        assert_eq!(client.ask(&["SET a «10000»"]).await, ["+OK"]);
        // This also far exceeds the kernel's socket buffers.
        client.stream.write_all(&encode("GET a").repeat(1_000_000)).await.unwrap();
        assert!(ports.server.stats().buffers_bytes <= 4 << 20);
        let answers = rest(&mut client).await;
        let word = answers.windows(9).position(|bytes| bytes == b"-TOOLARGE").unwrap();
        assert_eq!(word % (10_000 + 10), 0, "replies before it are whole");
        let word = String::from_utf8_lossy(&answers[word..]);
        assert!(
            word.contains("no further command was executed") && word.ends_with("\r\n"),
            "{word}"
        );
        assert_eq!(client.say(b"", 1).await, ["<closed>"]);
    });
}

#[test]
fn many_that_do_not_read_leave_room_for_others() {
    let settings = RespSettings {
        buffers_bytes_max: 8 << 20,
        unread_timeout_ms: 60_000,
        ..RespSettings::default()
    };
    with(settings, |ports| async move {
        let mut other = Client::connect(ports.plain).await;
        assert_eq!(other.ask(&["SET a «10000»"]).await, ["+OK"]);
        let asking = encode("GET a").repeat(200_000);
        let mut greedy = Vec::new();
        for _ in 0..20 {
            let (unread, mut writer) = Client::connect(ports.plain).await.stream.into_split();
            let asking = asking.clone();
            greedy.push((
                unread,
                tokio::task::spawn_local(async move {
                    drop(writer.write_all(&asking).await);
                }),
            ));
        }
        let started = Instant::now();
        while started.elapsed() < Duration::from_secs(2) {
            let value = other.ask(&["GET a", "SET b «300000»"]).await;
            assert!(value[0].len() > 10_000 && value[1] == "+OK", "{value:.100?}");
            let held = ports.server.stats().buffers_bytes;
            assert!(held <= 8 << 20, "{held} bytes are held");
        }
        for (_, writing) in &greedy {
            writing.abort();
        }
    });
}

#[test]
fn a_value_far_too_large_is_refused_and_the_connection_goes_on() {
    with(RespSettings::default(), |ports| async move {
        let mut client = Client::connect(ports.plain).await;
        let refusal = "-TOOLARGE an argument takes 20000000 bytes; the limit for key and value cannot be raised above \
                       16777216";
        let set = encode("SET a «20000000»");
        assert_eq!(client.say(&set, 1).await, [refusal]);
        assert_eq!(client.ask(&["SET b 1", "GET b", "GET a"]).await, ["+OK", "\"1\"", "nil"]);
        let several = encode("MSET a 1 b «20000000» c 3 d «30000000» e 5");
        let answers = client.say(&[several, encode("GET a")].concat(), 2).await;
        assert_eq!(answers, [refusal, "nil"]);
        assert_eq!(client.ask(&["MULTI"]).await, ["+OK"]);
        assert_eq!(client.say(&set, 1).await, [refusal]);
        let aborted = client.ask(&["EXEC"]).await;
        assert_eq!(aborted, ["-EXECABORT Transaction discarded because of previous errors."]);
    });
}

#[test]
fn a_command_of_too_many_bytes_is_refused_and_the_connection_goes_on() {
    let settings = RespSettings { query_bytes_max: 1 << 20, ..RespSettings::default() };
    with(settings, |ports| async move {
        let mut client = Client::connect(ports.plain).await;
        let answers = client.say(&encode(&format!("DEL {}", "key ".repeat(200_000))), 1).await;
        assert!(answers[0].starts_with("-TOOLARGE the command takes more than 1048576 bytes"));
        assert_eq!(client.ask(&["PING"]).await, ["+PONG"]);
    });
}

/// The commands have more keys than the server reads or requests at once.
#[test]
fn a_command_may_have_any_number_of_keys() {
    let settings = RespSettings { buffers_bytes_max: 64 << 20, ..RespSettings::default() };
    with(settings, |ports| async move {
        let mut client = Client::connect(ports.plain).await;
        let pairs: Vec<String> = (0..5_000).map(|number| format!("{number} v{number}")).collect();
        assert_eq!(client.ask(&[&format!("MSET {}", pairs.join(" "))]).await, ["+OK"]);
        assert_eq!(client.ask(&["GET 0", "GET 4999"]).await, ["\"v0\"", "\"v4999\""]);
        let keys: Vec<String> = (0..10_000).map(|number| number.to_string()).collect();
        assert_eq!(client.ask(&[&format!("DEL {}", keys.join(" "))]).await, [":5000"]);
        assert_eq!(ports.server.stats().buffers_bytes, 0, "everything was given back");
        // Two million arguments that need no lookup.
        let many = [b"*2000001\r\n$5\r\nHELLO\r\n".as_slice(), &b"$1\r\nx\r\n".repeat(2_000_000)];
        let refusal = client.say(&many.concat(), 1).await;
        assert_eq!(refusal, ["-ERR Protocol version is not an integer or out of range"]);
    });
}

#[test]
fn a_client_that_is_rejected_while_writing_can_read_the_error() {
    let settings = RespSettings { clients_max: 1, ..RespSettings::default() };
    with(settings, |ports| async move {
        let more = vec![b'x'; 30_000_000];
        let mut wrong = Client::connect(ports.plain).await;
        let answers = wrong.say(&[b"*x\r\n".as_slice(), &more].concat(), 2).await;
        assert_eq!(answers, ["-ERR Protocol error: invalid multibulk length", "<closed>"]);
        let mut one_too_many = Client::connect(ports.plain).await;
        let answers = one_too_many.say(&more, 2).await;
        assert_eq!(answers, ["-ERR max number of clients reached", "<closed>"]);
    });
}

#[test]
fn a_client_that_stalls_within_a_command_gets_an_error() {
    let settings = RespSettings { unfinished_timeout_ms: 100, ..RespSettings::default() };
    with(settings, |ports| async move {
        let mut client = Client::connect(ports.plain).await;
        let answers = client.say(b"*2\r\n$3\r\nGET\r\n$5\r\nab", 2).await;
        let told = "-ERR Protocol error: the rest of a command did not arrive within 100 ms";
        assert_eq!(answers, [told, "<closed>"]);
    });
}
