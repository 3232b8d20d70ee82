use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use serde_json::json;

use super::*;
use crate::{Error, ErrorKind};

/// A status and a problem type. The status 0 closes the connection without a response.
type Answer = (u16, &'static str);

const OK: Answer = (200, "");
const SILENT: Answer = (0, "");

/// Starts a fake node, and returns its address. It answers [`work`] from the script, and repeats the
/// script's last answer.
fn node(cluster: &'static str, others: &[&str], script: &'static [Answer]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let members: Vec<_> = others.iter().map(|it| json!({"addresses": {"http": it}})).collect();
    std::thread::spawn(move || {
        let mut answers = script.iter().chain(std::iter::repeat(script.last().unwrap()));
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let (status, body) = match head[0].split(' ').nth(1).unwrap() {
                "/v1/status" => (200, json!({"cluster": cluster, "ready": true})),
                "/v1/nodes" => (200, json!({"nodes": members})),
                _ => match *answers.next().unwrap() {
                    SILENT => continue,
                    OK => (200, json!({"namespaces": [], "configured": []})),
                    (status, kind) => (
                        status,
                        json!({"type": format!("urn:moim:problem:{kind}"), "title": kind,
                            "status": status, "detail": "why", "retry_after_s": 0}),
                    ),
                },
            };
            let body = body.to_string();
            let head = format!("Connection: close\r\nContent-Length: {}", body.len());
            write!(stream, "HTTP/1.1 {status} x\r\n{head}\r\n\r\n{body}").ok();
        }
    });
    address
}

/// Sends a request, and returns the address of the node that answered.
fn work(client: &Client) -> Result<String, RequestError> {
    client.namespaces().map(|_| client.address().to_owned())
}

fn connect(address: &str, job: &Job) -> Cluster {
    let first = Client::new(address.to_owned(), None, REQUEST_TIMEOUT);
    let mut cluster = Cluster::connect(&first, job).unwrap();
    cluster.limits.first_wait = Duration::from_millis(1);
    cluster
}

#[test]
fn temporary_errors_are_retried() {
    let address = node("a", &[], &[(503, "unavailable"), (504, "timeout"), SILENT, OK]);
    assert_eq!(connect(&address, &Job::default()).retry(work), Ok(address));
}

#[test]
fn a_rejection_is_not_retried() {
    let address = node("a", &[], &[(400, "bad-request"), OK]);
    let cluster = connect(&address, &Job::default());
    assert_eq!(cluster.retry(work), Err(Error::failed("why")));
}

#[test]
fn requests_fail_over_only_to_a_member_of_the_same_cluster() {
    let (stranger, member) = (node("b", &[], &[OK]), node("a", &[], &[OK]));
    let first = node("a", &[&stranger, &member], &[SILENT]);
    assert_eq!(connect(&first, &Job::default()).retry(work), Ok(member));
}

#[test]
fn an_overload_slows_the_next_requests_and_causes_no_failover() {
    let other = node("a", &[], &[OK]);
    let first = node("a", &[&other], &[(503, "overloaded"), (429, "too-many-requests"), OK]);
    let cluster = connect(&first, &Job::default());
    assert_eq!(cluster.retry(work), Ok(first));
    let mut pause = cluster.pause.lock();
    assert_eq!(pause.next(), Duration::from_millis(20));
    assert!((0..100).any(|_| pause.next().is_zero()), "the pause ends");
}

#[test]
fn retries_end_at_the_time_limit() {
    let mut cluster = connect(&node("a", &[], &[(503, "unavailable")]), &Job::default());
    cluster.limits.failing_max = Duration::from_millis(20);
    assert_eq!(cluster.retry(work), Err(Error::unavailable("why")));
}

#[test]
fn an_interrupt_ends_the_retries() {
    let job = Job::default();
    let cluster = connect(&node("a", &[], &[SILENT]), &job);
    let result = cluster.retry(|client| {
        job.interrupt.raise();
        work(client)
    });
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Interrupted);
}

#[test]
fn a_batch_that_makes_progress_has_no_time_limit() {
    let script =
        &[(503, "unfinished"), (504, "timeout"), (503, "unfinished"), (504, "timeout"), OK];
    let batch = [moim_api::record::KeyRecord::deletion("k".into())];
    let mut cluster = connect(&node("a", &[], script), &Job::default());
    // This limit allows one retry after each request that has made progress.
    cluster.limits.failing_max = Duration::from_millis(200);
    cluster.limits.first_wait = Duration::from_millis(400);
    assert!(cluster.write_batch("0", &batch).is_ok());
    let endless = connect(&node("a", &[], &[(503, "unfinished")]), &Job::default());
    assert_eq!(endless.write_batch("0", &batch).unwrap_err().kind(), ErrorKind::Unavailable);
}
