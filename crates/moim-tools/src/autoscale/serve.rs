//! Serves the recommended number of servers at `GET /metrics`, for an external autoscaler.
//!
//! The number of connections, their duration and the size of a request are limited.

use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode, header};
use hyper_util::rt::TokioIo;
use moim_runtime::metrics::{CONTENT_TYPE, Metric, count, print};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use crate::ending::Trouble;

/// The name of the metric. Dashboards and external autoscalers rely on it.
pub(super) const METRIC: &str = "moim_autoscale_nodes_recommended";

/// The label that has the value of `--name`.
pub(super) const LABEL: &str = "autoscaler";

/// The limit on open connections. Further ones wait to be accepted.
const CONNECTIONS_MAX: usize = 64;

/// A connection is closed after this time.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The limit on a request's head. This is the smallest buffer that hyper accepts.
const REQUEST_BYTES_MAX: usize = 8 << 10;

/// The recommended number of servers, or 0 while it is unknown.
pub(super) type Recommended = Arc<AtomicU64>;

/// Serves the recommendation until this process ends. Returns the bound address.
pub(super) fn serve(
    at: SocketAddr,
    recommended: &Recommended,
    name: Option<&str>,
) -> Result<SocketAddr, Trouble> {
    let fault = |error: io::Error| Trouble::failed(format!("--listen {at}: {error}"));
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(fault)?;
    let listener = runtime.block_on(TcpListener::bind(at)).map_err(fault)?;
    let bound = listener.local_addr().map_err(fault)?;
    let (recommended, name) = (Arc::clone(recommended), name.map(str::to_owned));
    std::thread::spawn(move || runtime.block_on(accept(&listener, &recommended, name.as_deref())));
    Ok(bound)
}

async fn accept(listener: &TcpListener, recommended: &Recommended, name: Option<&str>) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(place) = Arc::clone(&places).acquire_owned().await else { return };
        let Ok((stream, _)) = listener.accept().await else {
            // The process may be out of file descriptors until a connection closes.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        // An external autoscaler would act on any number, so it gets none before the first recommendation.
        let recommended = recommended.load(Ordering::Relaxed);
        let metrics = (recommended > 0).then(|| metrics(recommended, name));
        tokio::spawn(async move {
            // A failed or slow connection concerns only its own client.
            drop(tokio::time::timeout(TIMEOUT, answer(stream, metrics.as_deref())).await);
            drop(place);
        });
    }
}

/// Answers one request and closes the connection.
async fn answer(stream: TcpStream, metrics: Option<&str>) -> hyper::Result<()> {
    let service = service_fn(|request| ready(Ok::<_, Infallible>(respond(&request, metrics))));
    let mut builder = http1::Builder::new();
    builder.keep_alive(false).half_close(true).max_buf_size(REQUEST_BYTES_MAX);
    builder.serve_connection(TokioIo::new(stream), service).await
}

fn respond(request: &Request<Incoming>, metrics: Option<&str>) -> Response<String> {
    let (status, body) = if request.method() != Method::GET || request.uri().path() != "/metrics" {
        (StatusCode::NOT_FOUND, "this port serves only GET /metrics\n".to_owned())
    } else if let Some(metrics) = metrics {
        (StatusCode::OK, metrics.to_owned())
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "there is no recommendation yet\n".to_owned())
    };
    let response = Response::builder().status(status).header(header::CONTENT_TYPE, CONTENT_TYPE);
    response.body(body).expect("the header is valid")
}

/// The body of a response to a scrape.
pub fn metrics(recommended: u64, name: Option<&str>) -> String {
    let mut metric =
        Metric::gauge(METRIC, "Number of servers that the policy recommends.", count(recommended));
    metric.samples[0].labels.extend(name.map(|name| (LABEL, name.to_owned())));
    print(vec![metric])
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    fn ask(at: SocketAddr, request: &[u8]) -> String {
        let mut stream = std::net::TcpStream::connect(at).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        // It may be closed before all is written.
        stream.write_all(request).ok();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).ok();
        String::from_utf8(answer).unwrap()
    }

    #[test]
    fn the_recommendation_is_a_metric() {
        let recommended = Recommended::default();
        let at = serve("127.0.0.1:0".parse().unwrap(), &recommended, None).unwrap();
        let scrape = b"GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n";
        assert!(ask(at, scrape).starts_with("HTTP/1.1 503 "));
        recommended.store(4, Ordering::Relaxed);
        let answer = ask(at, scrape);
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
        assert!(answer.ends_with("\nmoim_autoscale_nodes_recommended 4\n"), "{answer}");
        assert!(ask(at, b"POST /metrics HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 404 "));
        assert!(ask(at, b"GET /metrics?a=b HTTP/1.0\r\n\r\n").ends_with(" 4\n"));
        let long =
            format!("GET /metrics HTTP/1.1\r\nA: {}\r\n\r\n", "a".repeat(8 * REQUEST_BYTES_MAX));
        // The connection may be reset before the error arrives.
        let answer = ask(at, long.as_bytes());
        assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 431 "), "{answer}");
        assert!(serve(at, &recommended, None).unwrap_err().words().contains("--listen"));
        let named = serve("127.0.0.1:0".parse().unwrap(), &recommended, Some("shop")).unwrap();
        assert!(ask(named, scrape).ends_with("_recommended{autoscaler=\"shop\"} 4\n"));
    }
}
