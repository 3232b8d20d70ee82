//! The requests that commands cause in a consistent namespace. `tests/resp/consistent.txt` has their replies.

use std::rc::Rc;

use moim_commands::acl::Permissions;
use moim_runtime::identity::User;

use super::harness::{Client, Ports, on_loop};
use super::staged::StagedNode;
use crate::RespSettings;

/// The stamp of a group's write, counted from 0, while the staged clock stands still.
fn stamp(write: u64) -> u64 {
    111_411_200_000_000_000 + 32 * write
}

async fn client_of(ports: &Ports, namespace: &str) -> Client {
    let mut client = Client::connect(ports.plain).await;
    assert_eq!(client.ask(&[&format!("SELECT {namespace}")]).await, ["+OK"]);
    client
}

async fn start(namespace: &str) -> (Rc<StagedNode>, Ports, Client) {
    let staged = StagedNode::start().await;
    let ports = Ports::of_staged(&staged, RespSettings::default()).await;
    let client = client_of(&ports, namespace).await;
    (staged, ports, client)
}

async fn until_blocked(ports: &Ports, count: usize) {
    while ports.server.router.waits.blocked() != count {
        tokio::task::yield_now().await;
    }
}

#[test]
fn a_connection_has_one_request_in_progress_for_a_slot() {
    on_loop(async {
        let (staged, _ports, mut client) = start("jobs").await;
        assert_eq!(client.ask(&["SET k 1", "SET k 2", "SET k 3"]).await, ["+OK"; 3]);
        assert_eq!(client.ask(&["GET k", "GET k", "GET k"]).await, ["\"3\""; 3]);
        assert_eq!(staged.most_in_progress.get(), 1);
    });
}

#[test]
fn a_command_is_one_program() {
    on_loop(async {
        let (staged, _ports, mut client) = start("jobs").await;
        for command in [
            "SET {a}1 v EX 9",
            "SETEX {a}1 9 v",
            "TTL {a}1",
            "MSET {a}1 v {a}2 v",
            "MGET {a}1 {a}2",
            "RENAME {a}1 {a}3",
            "EXISTS {a}2 {a}3",
            "MSET {a}1 v {b}1 v {a}2 v {b}2 v",
            "TOUCH {a}1 {b}1 {a}2 {b}2",
            "UNLINK {a}1 {b}1 {a}2 {b}2",
            "INCR !undecided",
        ] {
            staged.programs_run.set(0);
            staged.answered.take();
            client.ask(&[command]).await;
            let requests = staged.answered.borrow().len();
            assert_eq!((requests, staged.programs_run.get()), (1, 1), "{command}");
        }
    });
}

#[test]
fn reads_carry_the_token_and_answers_of_its_group_advance_it() {
    on_loop(async {
        let (staged, _ports, mut client) = start("jobs").await;
        let replies = client.ask(&["SET a 1", "MOIM.TOKEN"]).await;
        let after = format!("MOIM.AFTER {}", replies[1]);
        let stamps = || -> Vec<_> {
            staged.tokens_received.take().iter().map(|token| token.stamp.as_u64()).collect()
        };
        for command in [&after, "GET a", "SET b 1", "TTL a", "SET a 2", "GET a"] {
            client.ask(&[command]).await;
        }
        assert_eq!(stamps(), [0, 0, 0, 0, 1].map(stamp));

        // After a wide step the leader answers, until the token includes that step.
        for command in ["MSET a 3 b 3", "GET a", "GET a"] {
            client.ask(&[command]).await;
        }
        assert!(matches!(stamps()[..], [later] if later > stamp(1)));
        let replies = client.ask(&["MOIM.TOKEN", "MSET a 4 b 4", "MOIM.TOKEN"]).await;
        assert!(replies[0] < replies[2] && replies[2] != "nil", "{replies:?}");
        stamps();

        for end in ["MOIM.AFTER OFF", "SELECT jobs", "RESET"] {
            client.ask(&[&after, end, "GET a"]).await;
            assert_eq!(stamps(), [0_u64; 0], "{end}");
        }
    });
}

#[test]
fn a_blocked_watch_ends_with_a_change_or_with_its_client() {
    on_loop(async {
        let (_staged, ports, mut writer) = start("jobs").await;
        let mut watcher = client_of(&ports, "jobs").await;
        watcher.say(b"MOIM.WATCH {a} PREFIX BLOCK 0\r\n", 0).await;
        until_blocked(&ports, 1).await;
        writer.ask(&["SET other 1", "SET {a}:k v"]).await;
        assert_eq!(
            watcher.say(b"", 1).await,
            [format!(r#"["{0}" [["{0}" "{{a}}:k" "set" "v"]]]"#, stamp(0))]
        );
        watcher.say(b"MOIM.WATCH {a} BLOCK 0\r\n", 0).await;
        until_blocked(&ports, 1).await;
        drop(watcher);
        until_blocked(&ports, 0).await;
        assert_eq!(ports.server.router.waits.bytes(), 0);
    });
}

#[test]
fn a_prefix_watch_returns_only_keys_that_the_user_may_read() {
    on_loop(async {
        let (_staged, ports, mut client) = start("locks").await;
        client.ask(&["SET a:open 1", "SET a:secret 2", "SET a:inbox 3"]).await;
        let permissions = Permissions::parse(b"~a: ~a:open %W~a:inbox +@all").unwrap().into();
        let user = Rc::new(User { permissions, ..User::nobody() });
        ports.server.each(|connection| connection.session.borrow_mut().user = Rc::clone(&user));
        let asked =
            ["MOIM.WATCH a: PREFIX AFTER 0", "MOIM.WATCH a:secret", "MOIM.LOCK a:inbox x 5"];
        let replies = client.ask(&asked).await;
        assert_eq!(
            replies[0],
            format!(r#"["{}" [["{}" "a:open" "set" "1"]]]"#, stamp(2), stamp(0))
        );
        assert!(replies[1..].iter().all(|reply| reply.starts_with("-NOPERM")), "{replies:?}");
    });
}
