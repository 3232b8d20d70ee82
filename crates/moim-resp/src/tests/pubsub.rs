//! Pub/sub on one real node: conversations of several clients, and the limits.

use super::conversation::{Conversation, until};
use super::harness::{Client, Ports, on_loop};
use super::staged::StagedNode;
use crate::RespSettings;

async fn converse(ports: &Ports, lines: &[&str]) -> Vec<Client> {
    let mut conversation = Conversation::begin(ports).await;
    conversation.run(lines).await;
    conversation.clients
}

fn check(settings: RespSettings, lines: &[&str]) {
    on_loop(async { drop(converse(&Ports::of_node(settings).await, lines).await) });
}

#[test]
fn subscribers_get_the_messages_of_their_channels_and_patterns() {
    check(
        RespSettings::default(),
        &[
            r#"0: SUBSCRIBE a b a → ["subscribe" "a" :1] ;; ["subscribe" "b" :2] ;; ["subscribe" "a" :2]"#,
            r#"1: PSUBSCRIBE [ac] ;; SSUBSCRIBE a → ["psubscribe" "[ac]" :1] ;; ["ssubscribe" "a" :1]"#,
            "2: PUBLISH a 1 ;; SPUBLISH a 2 ;; PUBLISH d 3 ;; SELECT 1 ;; PUBLISH b 4 → :2 ;; :1 ;; :0 ;; +OK ;; :1",
            r#"0: → ["message" "a" "1"] ;; ["message" "b" "4"]"#,
            r#"1: → ["pmessage" "[ac]" "a" "1"] ;; ["smessage" "a" "2"]"#,
            r#"2: PUBSUB CHANNELS ;; PUBSUB CHANNELS b* ;; PUBSUB SHARDCHANNELS → ["a" "b"] ;; ["b"] ;; ["a"]"#,
            r#"2: PUBSUB NUMSUB a c a ;; PUBSUB SHARDNUMSUB b ;; PUBSUB NUMPAT → ["a" :1 "c" :0 "a" :1] ;; ["b" :0] ;; :1"#,
            r#"0: UNSUBSCRIBE ;; UNSUBSCRIBE → ["unsubscribe" "a" :1] ;; ["unsubscribe" "b" :0] ;; ["unsubscribe" nil :0]"#,
            "1: RESET ;; PUBLISH a 5 ;; SPUBLISH a 6 → +RESET ;; :0 ;; :0",
        ],
    );
}

#[test]
fn only_resp2_restricts_a_subscriber() {
    check(
        RespSettings::default(),
        &[
            r#"0: SUBSCRIBE a ;; PING ;; PING x → ["subscribe" "a" :1] ;; ["pong" ""] ;; ["pong" "x"]"#,
            "0: GET k → -ERR Can't execute 'get': only (P|S)SUBSCRIBE…",
            r#"1: HELLO 3 ;; SUBSCRIBE a ;; PING ;; GET k → {… ;; >["subscribe" "a" :1] ;; +PONG ;; _"#,
            r#"1: MULTI ;; PUBLISH a 1 ;; PING ;; EXEC → +OK ;; +QUEUED ;; +QUEUED ;; [:2 +PONG] ;; >["message" "a" "1"]"#,
            "2: CLIENT KILL TYPE normal ;; CLIENT KILL TYPE pubsub → :1 ;; :2",
            r#"0: → ["message" "a" "1"] ;; <closed>"#,
        ],
    );
}

#[test]
fn scripts_publish_only_if_they_take_effect() {
    check(
        RespSettings::default(),
        &[
            r#"0: SUBSCRIBE a → ["subscribe" "a" :1]"#,
            r#"1: EVAL "redis.call('publish','a','refused') redis.call('swapdb',0,1)" 1 k → -ERR This Redis command…"#,
            r#"1: EVAL_RO "redis.call('publish','a','read-only')" 0 → -ERR Write commands are not allowed…"#,
            r#"1: EVAL "redis.call('publish','a','1') return redis.call('incr','undeclared')" 0 → :1"#,
            r#"1: EVAL "return redis.call('publish','a','2')" 0 ;; PUBLISH a 3 → :1 ;; :1"#,
            "1: WATCH k → +OK",
            "2: SET k 1 → +OK",
            "1: MULTI ;; PUBLISH a aborted ;; EXEC → +OK ;; +QUEUED ;; nil*",
            "1: MULTI ;; PUBLISH a 4 ;; INCR k ;; EXEC → +OK ;; +QUEUED ;; +QUEUED ;; [:1 :2]",
            r#"0: → ["message" "a" "1"] ;; ["message" "a" "2"] ;; ["message" "a" "3"] ;; ["message" "a" "4"]"#,
        ],
    );
}

#[test]
fn a_subscription_above_a_limit_is_rejected_whole() {
    check(
        RespSettings { buffers_bytes_max: 20 << 10, ..RespSettings::default() },
        &[
            "0: SUBSCRIBE a «4097» ;; PUBLISH «4097» m → -TOOLARGE the channel name… ;; -TOOLARGE the channel name…",
            "0: SUBSCRIBE a «4000» y«4000» → -TOOLARGE nothing was subscribed, because the subscriptions of this connection…",
            "0: PSUBSCRIBE a «4000» → -TOOLARGE nothing was subscribed, because the subscriptions on this node…",
            "0: PUBSUB CHANNELS ;; PUBSUB NUMPAT → [] ;; :0",
        ],
    );
}

#[test]
fn a_message_does_not_overtake_the_writes_before_it() {
    on_loop(async {
        // The staged node answers reads before writes, and publishes at once.
        let staged = StagedNode::start().await;
        let ports = Ports::of_staged(&staged, RespSettings::default()).await;
        converse(&ports, &["0: SET x 1 ;; SET y 1 ;; PUBLISH a m → +OK ;; +OK ;; :0"]).await;
        assert_eq!(*staged.answered.borrow(), ["x", "y", "a"]);
    });
}

#[test]
fn a_subscriber_outlasts_the_idle_timeout() {
    on_loop(async {
        let ports = Ports::of_node(RespSettings::default()).await;
        let lines = [
            r#"0: SUBSCRIBE a → ["subscribe" "a" :1]"#,
            "1: CONFIG SET timeout 1 → +OK",
            r#"0: PING → ["pong" ""]"#,
            "1: → <closed>",
        ];
        let mut clients = converse(&ports, &lines).await;
        // This client becomes idle after the subscriber, so its timeout ends later.
        assert_eq!(Client::connect(ports.plain).await.say(b"", 1).await, ["<closed>"]);
        assert_eq!(clients[0].ask(&["PING"]).await, [r#"["pong" ""]"#]);
    });
}

#[test]
fn a_subscriber_that_does_not_read_is_disconnected_and_its_memory_returned() {
    // The first budget leaves the limit of one subscriber in force, and the second is lower than that.
    for buffers_bytes_max in [1 << 30, 8 << 20] {
        on_loop(async {
            let ports =
                Ports::of_node(RespSettings { buffers_bytes_max, ..RespSettings::default() }).await;
            let subscribed =
                ["0", "1"].map(|it| format!(r#"{it}: SUBSCRIBE a → ["subscribe" "a" :1]"#));
            let mut clients = converse(&ports, &[&subscribed[0], &subscribed[1]]).await;
            let publish = super::harness::encode("PUBLISH a «200000»");
            let mut published = 0;
            while clients[2].say(&publish, 1).await == [":2"] {
                assert!(clients[1].say(b"", 1).await[0].starts_with(r#"["message" "a" "xxx"#));
                assert!(ports.server.pubsub.bytes() < (33 << 20).min(buffers_bytes_max));
                published += 1;
                assert!(published < 1_000, "the subscriber was not disconnected");
            }
            assert_eq!(ports.server.stats().subscribers_too_slow, 1);
            drop(clients);
            until(|| ports.server.pubsub.bytes() == 0).await;
        });
    }
}
