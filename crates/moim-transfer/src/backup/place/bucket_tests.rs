//! Tests of a bucket against an imitation of S3 on loopback.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use super::bucket::Bucket;
use super::credentials::Environment;
use super::retry::Limits;
use super::{Folder, Store as _};
use crate::{ErrorKind, Job};

/// The heads of the requests that a server has received.
type Requests = Arc<Mutex<Vec<String>>>;

/// Stands for S3's response to an upload that has stalled.
const STALLED: u16 = 0;

/// Opens a bucket whose server takes at most 100 requests. `answer` gets the number and the head of
/// each, and returns its status. With `None`, the request hangs.
fn bucket(limits: Limits, answer: fn(usize, &str) -> Option<u16>) -> (Bucket, Requests) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let variables = format!(
        "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b AWS_ALLOW_HTTP=true AWS_ENDPOINT=http://{}",
        listener.local_addr().unwrap()
    );
    let requests = Requests::default();
    let received = Arc::clone(&requests);
    thread::spawn(move || {
        let mut hanging = Vec::new();
        for (number, mut stream) in listener.incoming().flatten().take(100).enumerate() {
            let head = read_request(&stream);
            let status = answer(number, &head);
            received.lock().push(head);
            let Some(status) = status else {
                hanging.push(stream);
                continue;
            };
            let headers = "ETag: \"1\"\r\nLast-Modified: Mon, 01 Jan 2024 00:00:00 GMT\r\n\
                           Connection: close";
            let is_stalled = status == STALLED;
            let (status, body) = if is_stalled {
                (400, "<Error><Code>RequestTimeout</Code></Error>")
            } else {
                (status, "ok")
            };
            let headers = format!("{headers}\r\nContent-Length: {}", body.len());
            write!(stream, "HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{body}").ok();
        }
    });
    let environment = Environment::of_text(&variables);
    (Bucket::open("s3", "bucket/moim", &environment, limits, &Job::default()).unwrap(), requests)
}

fn read_request(stream: &TcpStream) -> String {
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while reader.read_line(&mut head).is_ok_and(|bytes| bytes > 2) {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    reader.read_exact(&mut vec![0; length.map_or(0, |it| it.parse().unwrap())]).ok();
    head
}

fn quick() -> Limits {
    Limits { first_wait: Duration::from_micros(10), ..Limits::default() }
}

#[test]
fn requests_outlast_a_store_that_fails_for_a_while() {
    let (bucket, requests) = bucket(quick(), |number, _| {
        Some([503, 429, 500].get(number / 5 % 4).map_or(200, |it| *it))
    });
    bucket.put(Folder::Data, "x", "content".into()).unwrap();
    assert_eq!(requests.lock().len(), 16);
    for _ in 0..5 {
        assert_eq!(bucket.get(Folder::Data, "x"), Ok(Some("ok".into())));
    }
    assert_eq!(requests.lock().len(), 36);
}

#[test]
fn a_request_that_hangs_is_retried() {
    let limits = Limits { first_timeout: Duration::from_millis(300), ..quick() };
    let (bucket, _) = bucket(limits, |number, _| (number > 0).then_some(200));
    assert_eq!(bucket.get(Folder::Data, "x"), Ok(Some("ok".into())));
}

#[test]
fn a_store_that_stays_down_is_unavailable_and_a_rejection_is_not_retried() {
    let (down, _) = bucket(Limits { failing_max: Duration::ZERO, ..quick() }, |_, _| Some(503));
    assert_eq!(down.list(Folder::Data).unwrap_err().kind(), ErrorKind::Unavailable);
    let (forbidden, requests) = bucket(quick(), |_, _| Some(403));
    assert_eq!(forbidden.list(Folder::Data).unwrap_err().kind(), ErrorKind::Failed);
    assert_eq!(requests.lock().len(), 1);
}

#[test]
fn uploads_have_a_checksum_if_the_bucket_demands_one() {
    let has_checksum = |head: &str| head.contains("x-amz-checksum-sha256");
    let (locked, requests) =
        bucket(quick(), |_, head| Some(if head.contains("x-amz-checksum-") { 200 } else { 400 }));
    for name in ["a", "b"] {
        locked.put(Folder::Data, name, "content".into()).unwrap();
    }
    assert_eq!(
        requests.lock().iter().map(|it| has_checksum(it)).collect::<Vec<_>>(),
        [false, true, true]
    );
}

#[test]
fn a_stalled_upload_is_retried() {
    let (bucket, _) = bucket(quick(), |number, _| Some(if number < 4 { STALLED } else { 200 }));
    bucket.put(Folder::Data, "x", "content".into()).unwrap();
}
