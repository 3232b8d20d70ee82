//! Tests of the timeouts for idle and slow clients, and of when each timeout starts.

use std::time::{Duration, Instant};

use moim_runtime::identity::PasswordDigest;

use super::harness::{Client, Ports, encode, on_loop};
use crate::RespSettings;

/// A command that takes as long as `login_delay_ms` says.
const SLOW: &str = "AUTH nobody x";

const WRONG: &str = "-WRONGPASS invalid username-password pair or user is disabled.";

#[test]
fn a_client_is_not_idle_while_it_is_served() {
    let settings =
        RespSettings { idle_timeout_ms: 500, login_delay_ms: 700, ..RespSettings::default() };
    on_loop(async {
        let ports = Ports::of_staged_anew(settings).await;
        let mut client = Client::connect(ports.plain).await;
        assert_eq!(client.ask(&[SLOW]).await, [WRONG]);
        assert_eq!(client.ask(&["PING"]).await, ["+PONG"]);
        assert_eq!(client.say(b"", 1).await, ["<closed>"], "it is idle now");
    });
}

#[test]
fn the_rest_of_a_command_is_awaited_from_the_reply_on() {
    let settings =
        RespSettings { unfinished_timeout_ms: 500, login_delay_ms: 700, ..RespSettings::default() };
    on_loop(async {
        let ports = Ports::of_staged_anew(settings).await;
        let mut client = Client::connect(ports.plain).await;
        let (begin, end) = (b"*1\r\n$4\r\nPI", b"NG\r\n");
        assert_eq!(client.say(&[&encode(SLOW), begin.as_slice()].concat(), 1).await, [WRONG]);
        assert_eq!(client.say(end, 1).await, ["+PONG"]);
    });
}

fn with_password() -> RespSettings {
    let password = Some(PasswordDigest::of(b"secret"));
    RespSettings { password, login_timeout_ms: 500, ..RespSettings::default() }
}

#[test]
fn a_client_that_resets_has_time_to_log_in_again() {
    on_loop(async {
        let ports = Ports::of_staged_anew(with_password()).await;
        let mut client = Client::connect(ports.plain).await;
        assert_eq!(client.ask(&["AUTH secret"]).await, ["+OK"]);
        tokio::time::sleep(Duration::from_millis(600)).await;
        assert_eq!(client.ask(&["RESET"]).await, ["+RESET"]);
        assert_eq!(client.ask(&["AUTH secret"]).await, ["+OK"]);
    });
}

#[test]
fn a_stranger_gains_no_time_by_resets() {
    on_loop(async {
        let ports = Ports::of_staged_anew(with_password()).await;
        let mut stranger = Client::connect(ports.plain).await;
        let started = Instant::now();
        while stranger.ask(&["RESET"]).await == ["+RESET"] {
            assert!(started.elapsed() < Duration::from_secs(10), "it may stay for ever");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
}
