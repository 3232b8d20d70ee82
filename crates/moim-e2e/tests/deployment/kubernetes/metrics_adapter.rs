//! A stand-in for Prometheus and its adapter. It offers the metrics of `moim autoscale` to Kubernetes'
//! own autoscaler, as the API `external.metrics.k8s.io`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread;

use anyhow::{Context as _, Result};
use moim_e2e::http;
use serde_json::{Value, json};

use crate::deployment::host::Host;
use crate::deployment::kubernetes::cluster::service;

const API: &str = "external.metrics.k8s.io/v1beta1";
const REGISTRATION: &str = "
apiVersion: v1
kind: Service
metadata: {name: adapter}
spec: {type: ExternalName, externalName: localhost}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1beta1.external.metrics.k8s.io}
spec:
  group: external.metrics.k8s.io
  version: v1beta1
  service: {namespace: shop, name: adapter, port: 8443}
  insecureSkipTLSVerify: true
  groupPriorityMinimum: 100
  versionPriority: 100";

/// Serves the API until the scenario ends.
pub(super) fn start(host: &Host) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    // The API server calls only with TLS.
    let tls = "OPENSSL-LISTEN:8443,bind=127.0.0.1,fork,cert=api.crt,key=api.key,verify=0";
    host.spawn("adapter", &format!("exec socat {tls} TCP:{}", listener.local_addr()?))?;
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // The API server retries a failed request.
            thread::spawn(move || respond(&stream).ok());
        }
    });
    host.shell(&format!("echo '{REGISTRATION}' | kubectl create -f -")).map(drop)
}

fn respond(mut stream: &TcpStream) -> Result<()> {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let path = head.first().and_then(|line| line.split(' ').nth(1)).context("no request")?;
    let (status, body) = match document(path) {
        Ok(document) => ("200 OK", document.to_string()),
        Err(error) => ("404 Not Found", json!({ "message": error.to_string() }).to_string()),
    };
    let headers = "Content-Type: application/json\r\nConnection: close";
    Ok(write!(
        stream,
        "HTTP/1.1 {status}\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )?)
}

fn document(path: &str) -> Result<Value> {
    let path = path.strip_prefix(&format!("/apis/{API}")).context("unknown API")?;
    let Some(query) = path.strip_prefix("/namespaces/shop/") else {
        let metrics = json!({
            "name": "*", "namespaced": true, "kind": "ExternalMetricValueList", "verbs": ["get"],
        });
        return Ok(json!({
            "apiVersion": "v1", "kind": "APIResourceList", "groupVersion": API, "resources": [metrics],
        }));
    };
    let (name, selector) = query.split_once("?labelSelector=").context("no selector")?;
    let (label, wanted) = selector.split_once("%3D").context("the selector has no value")?;
    let metrics = http::request(service("moim-autoscale", 9_600)?, "GET", "/metrics", &[], b"")?;
    let value = http::metric_sum(&metrics.text(), &format!(r#"{name}{{{label}="{wanted}"}}"#));
    let item = json!({ "metricName": name, "value": value.context("no such series")?.to_string() });
    Ok(json!({ "apiVersion": API, "kind": "ExternalMetricValueList", "items": [item] }))
}
