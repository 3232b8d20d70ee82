//! Starts etcd, the API server, the controllers and the scheduler of Kubernetes.
//!
//! The cluster has six workers in three zones, and a tainted node in a fourth zone. Its namespace
//! `shop` enforces the restricted pod standard.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Result, ensure};
use moim_e2e::{eventually, http};
use serde_json::{Value, json};

use crate::deployment::host::Host;

/// The address at which pods reach the API. It exists only inside the scenario's network.
pub(crate) const API_IP: &str = "198.18.0.1";
const PROXY_PORT: u16 = 8_001;

const PREPARATION: &str = "
    openssl genrsa -out accounts.key 2048
    token=$(openssl rand -hex 16)
    echo \"$token,admin,admin,system:masters\" >tokens.csv
    kubectl config set-cluster test --server https://127.0.0.1 --certificate-authority \"$PWD/api/apiserver.crt\"
    kubectl config set-credentials admin --token \"$token\"
    kubectl config set-context test --cluster test --user admin --namespace shop
    kubectl config use-context test";

const STORE: &str = "etcd --data-dir etcd --unsafe-no-fsync --log-level error";
const API_SERVER: &str = "kube-apiserver --etcd-servers http://127.0.0.1:2379 --secure-port 443 \
    --advertise-address 127.0.0.1 --endpoint-reconciler-type none --cert-dir api \
    --service-cluster-ip-range 198.18.0.0/24 --token-auth-file tokens.csv --authorization-mode RBAC \
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
    --service-account-issuer https://kubernetes.default.svc --disable-admission-plugins TaintNodesByCondition";
const CONTROLLERS: &str = "kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
    --controllers statefulset,deployment,replicaset,serviceaccount,disruption,garbagecollector,persistentvolume-binder,pvc-protection";
const SCHEDULER: &str =
    "kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0";

pub(crate) fn start(host: &Host) -> Result<()> {
    let spawn = |line: &str| -> Result<()> {
        let mut words = line.split_whitespace();
        let program = words.next().unwrap_or_default();
        let mut command = host.command(program);
        host.log_to(program, command.args(words))?;
        // The scenario kills its process group at the end.
        Ok(command.spawn().map(drop)?)
    };
    host.shell(&format!("ip address add {API_IP}/32 dev lo\n{PREPARATION}"))?;
    spawn(STORE)?;
    spawn(API_SERVER)?;
    eventually("the API server is ready", || host.shell("sleep 1; kubectl get --raw /readyz"))?;
    spawn(CONTROLLERS)?;
    spawn(SCHEDULER)?;
    spawn(&format!("kubectl proxy --port {PROXY_PORT}"))?;
    let labels = json!({ "pod-security.kubernetes.io/enforce": "restricted" });
    let namespace = json!({ "metadata": { "name": "shop", "labels": labels } });
    eventually("the namespace exists", || call("POST", "/api/v1/namespaces", &namespace))?;
    for number in 0..7 {
        call("POST", "/api/v1/nodes", &node(number))?;
    }
    for number in 0..10 {
        let spec = json!({
            "capacity": { "storage": "100Gi" },
            "accessModes": ["ReadWriteOnce"],
            "hostPath": { "path": "/unused" },
        });
        let volume = json!({ "metadata": { "name": format!("volume-{number}") }, "spec": spec });
        call("POST", "/api/v1/persistentvolumes", &volume)?;
    }
    host.shell("kubectl create secret generic moim --from-literal=password=sesame").map(drop)
}

fn node(number: u32) -> Value {
    let name = format!("node-{number}");
    let (zone, taints) = match number {
        0 => ("zone-control".to_owned(), json!([{ "key": "control", "effect": "NoSchedule" }])),
        _ => (format!("zone-{}", number % 3), json!([])),
    };
    let labels = json!({ "kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone });
    let size = json!({ "cpu": "8", "memory": "32Gi", "pods": "100" });
    json!({
        "metadata": { "name": name, "labels": labels },
        "spec": { "taints": taints },
        "status": { "capacity": size, "allocatable": size },
    })
}

/// Sends a request to the API as its administrator. The body of a `PATCH` is a merge patch.
pub(crate) fn call(method: &str, path: &str, body: &Value) -> Result<Value> {
    let kind = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let proxy = SocketAddr::from((Ipv4Addr::LOCALHOST, PROXY_PORT));
    let response = http::request(proxy, method, path, &[("Content-Type", kind)], body.as_bytes())?;
    ensure!(response.status < 300, "{method} {path}: {}", response.text());
    response.json()
}

/// The path of objects in the scenario's namespace, such as `pods/moim-0`.
pub(crate) fn path(objects: &str) -> String {
    format!("/api/v1/namespaces/shop/{objects}")
}

pub(crate) fn get(objects: &str) -> Result<Value> {
    call("GET", &path(objects), &Value::Null)
}
