//! Requests to the Kubernetes API, with the credentials of the pod's service account.

use std::path::Path;
use std::time::Duration;
use std::{env, fmt, fs};

use moim_api::client::{Call, Client, Method};
use moim_tools::ending::Trouble;
use serde_json::Value;

/// The directory in which Kubernetes mounts the service account's files.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The timeout of a whole request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The API of the Kubernetes cluster that runs this pod.
#[derive(Debug)]
pub(super) struct Api {
    address: String,
    namespace: String,
}

/// The failure of a request.
#[derive(Debug)]
pub(super) enum ApiError {
    /// The object does not exist, or the service account may not use it.
    Rejected(String),
    /// A retry may succeed.
    Unavailable(String),
}

impl Api {
    /// Finds the API through the variables and files that Kubernetes gives every pod.
    pub(super) fn in_pod() -> Result<Self, String> {
        let variable = |name| {
            env::var(name).map_err(|_unset| {
                format!(
                    "{name} is not set, so this is not a Kubernetes pod: use `moim server` instead"
                )
            })
        };
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        Ok(Self { address: format!("{host}:{port}"), namespace: account_file("namespace")? })
    }

    pub(super) fn namespace(&self) -> &str {
        &self.namespace
    }

    /// The number of replicas that a `StatefulSet` should have.
    pub(super) fn replicas(&self, set: &str) -> Result<u32, ApiError> {
        replicas_in(&self.call(Method::GET, self.scale_path(set), None)?)
    }

    /// Scales a `StatefulSet` if it has `from` replicas. Returns whether it had.
    pub(super) fn replace_replicas(&self, set: &str, from: u32, to: u32) -> Result<bool, ApiError> {
        let mut scale = self.call(Method::GET, self.scale_path(set), None)?;
        if replicas_in(&scale)? != from {
            return Ok(false);
        }
        // The document has a resource version, so the update fails after a concurrent change.
        scale["spec"] = serde_json::json!({ "replicas": to });
        self.call(Method::PUT, self.scale_path(set), Some(&scale)).map(|_| true)
    }

    /// The value of a Kubernetes node's label.
    pub(super) fn node_label(&self, node: &str, label: &str) -> Result<Option<String>, ApiError> {
        let path = format!("/api/v1/nodes/{}", moim_api::percent::encode(node.as_bytes()));
        let node = self.call(Method::GET, path, None)?;
        Ok(node["metadata"]["labels"][label].as_str().map(str::to_owned))
    }

    fn scale_path(&self, set: &str) -> String {
        format!("/apis/apps/v1/namespaces/{}/statefulsets/{set}/scale", self.namespace)
    }

    /// Reads the credentials for each request, because Kubernetes rotates them.
    fn call(&self, method: Method, path: String, body: Option<&Value>) -> Result<Value, ApiError> {
        let token = account_file("token").map_err(ApiError::Unavailable)?;
        let authority = Path::new(ACCOUNT).join("ca.crt");
        let tls = moim_tls::client_config(Some(&authority), None).map_err(ApiError::Unavailable)?;
        let client = Client::new(self.address.clone(), None, TIMEOUT).with_tls(Some(tls));
        let request = format!("{method} https://{}{path}", self.address);
        let body = body.map_or_default(Value::to_string).into_bytes();
        let reply = client
            .call(Call { method, path, body, token: Some(&token), ..Call::default() })
            .map_err(|error| ApiError::Unavailable(format!("{request} failed: {error}")))?;
        let document: Value = serde_json::from_slice(&reply.body).unwrap_or_default();
        if reply.status == 200 && document.is_object() {
            return Ok(document);
        }
        let message = document["message"].as_str().unwrap_or("no message");
        let reason = format!("{request} returned {}: {message}", reply.status);
        match reply.status {
            401 | 403 | 404 => Err(ApiError::Rejected(reason)),
            _ => Err(ApiError::Unavailable(reason)),
        }
    }
}

fn account_file(name: &str) -> Result<String, String> {
    match fs::read_to_string(Path::new(ACCOUNT).join(name)) {
        Ok(text) => Ok(text.trim().to_owned()),
        Err(error) => Err(format!(
            "cannot read {ACCOUNT}/{name}: {error}. The pod needs automountServiceAccountToken"
        )),
    }
}

/// Kubernetes omits the number from a `Scale` document if it is 0.
fn replicas_in(scale: &Value) -> Result<u32, ApiError> {
    let replicas = match &scale["spec"]["replicas"] {
        Value::Null => Some(0),
        number => number.as_u64().and_then(|number| u32::try_from(number).ok()),
    };
    replicas.filter(|_| scale["kind"] == "Scale").ok_or_else(|| {
        ApiError::Unavailable("the Kubernetes API returned no number of replicas".to_owned())
    })
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Rejected(reason) | Self::Unavailable(reason)) = self;
        f.write_str(reason)
    }
}

impl ApiError {
    pub(super) fn into_trouble(self) -> Trouble {
        Trouble::failed(self.to_string())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_wanted_replicas_are_read_and_not_the_running_ones() {
        let scale = |spec| json!({ "kind": "Scale", "spec": spec, "status": { "replicas": 5 } });
        assert_eq!(replicas_in(&scale(json!({ "replicas": 4 }))).unwrap(), 4);
        assert_eq!(replicas_in(&scale(json!({}))).unwrap(), 0);
        assert!(replicas_in(&scale(json!({ "replicas": -1 }))).is_err());
        assert!(replicas_in(&json!({ "kind": "Status" })).is_err());
    }
}
