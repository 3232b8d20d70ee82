//! A stand-in for the kubelet, which runs the scheduled pods as processes.
//!
//! Each container gets its command, variables, user and volumes from the pod's specification, and a
//! root directory of its own. The stand-in applies `fsGroup`, reports the readiness probe, restarts
//! containers, and runs `preStop` and sends SIGTERM when a pod is deleted. It has no liveness probes
//! and no limits. Pods have loopback addresses, and a hosts file replaces DNS.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use moim_e2e::{http, moim_binary, needs, step};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::deployment::control_plane::{API_IP, call, get, path};
use crate::deployment::host::Host;
use crate::deployment::{items, text};

const RESTART_DELAY: Duration = Duration::from_secs(2);

/// The pods of all nodes. Nothing happens to them except in [`Self::sync`].
pub(crate) struct Kubelet<'a> {
    host: &'a Host,
    /// By their unique ids.
    pods: BTreeMap<String, Pod>,
    /// The names of pods whose containers are killed and not started again.
    pub(crate) broken: BTreeSet<String>,
}

struct Pod {
    name: String,
    container: Container,
    process: Option<Child>,
    started: Option<Instant>,
    hook: Option<Child>,
    has_got_sigterm: bool,
    is_ready: Option<bool>,
}

struct Container {
    /// A script that mounts the volumes, and runs its arguments in the container.
    launcher: String,
    variables: BTreeMap<String, String>,
}

/// The address of a pod. The only pod outside the `StatefulSet` is the autoscaler.
pub(crate) fn address(pod: &str) -> Ipv4Addr {
    let ordinal = pod.strip_prefix("moim-").and_then(|ordinal| ordinal.parse().ok());
    Ipv4Addr::new(127, 0, 1, ordinal.map_or(100, |ordinal: u8| ordinal + 1))
}

impl<'a> Kubelet<'a> {
    pub(crate) fn new(host: &'a Host) -> Result<Self> {
        let mut hosts = format!("{API_IP} kubernetes.default.svc\n");
        writeln!(hosts, "{} moim-client.shop.svc", address("moim-0"))?;
        for pod in (0..10).map(|ordinal| format!("moim-{ordinal}")) {
            writeln!(hosts, "{} {pod}.moim.shop.svc {pod}.moim", address(&pod))?;
        }
        host.shell("mkdir etc; echo 'hosts: files' >etc/nsswitch.conf")?;
        fs::write(host.file("etc/hosts"), hosts)?;
        Ok(Self { host, pods: BTreeMap::new(), broken: BTreeSet::new() })
    }

    /// Moves every pod one step towards the state that the API asks for, and returns the pods.
    pub(crate) fn sync(&mut self) -> Result<Vec<Value>> {
        let pods = items(&get("pods")?["items"]).to_vec();
        self.pods.retain(|id, _| pods.iter().any(|pod| pod["metadata"]["uid"] == **id));
        for document in pods.iter().filter(|pod| pod["spec"]["nodeName"].is_string()) {
            let id = text(&document["metadata"]["uid"]);
            if !self.pods.contains_key(id) {
                self.pods.insert(id.to_owned(), Pod::new(self.host, document)?);
            }
            let pod = self.pods.get_mut(id).context("the pod was just added")?;
            pod.sync(self.host, document, self.broken.contains(&pod.name))?;
        }
        Ok(pods)
    }

    /// A command that runs a script in a pod, like `kubectl exec`.
    pub(crate) fn exec(&self, name: &str, script: &str) -> Result<Command> {
        let pod = self.pods.values().find(|pod| pod.name == name).context("no such pod")?;
        Ok(pod.container.command(self.host, &json!(["sh", "-ec", script])))
    }
}

impl Pod {
    fn new(host: &Host, document: &Value) -> Result<Self> {
        Ok(Self {
            name: text(&document["metadata"]["name"]).to_owned(),
            container: Container::new(host, document)?,
            process: None,
            started: None,
            hook: None,
            has_got_sigterm: false,
            is_ready: None,
        })
    }

    fn sync(&mut self, host: &Host, document: &Value, is_broken: bool) -> Result<()> {
        let spec = &document["spec"]["containers"][0];
        let own_path = path(&format!("pods/{}", self.name));
        if let Some(process) = &mut self.process {
            if is_broken {
                process.kill()?;
            }
            if let Some(status) = process.try_wait()? {
                step!("the container of {} ended with {status}", self.name);
                self.process = None;
            }
        }
        if document["metadata"]["deletionTimestamp"].is_string() {
            if self.process.is_some() {
                return self.terminate(host, &spec["lifecycle"]["preStop"]["exec"]["command"]);
            }
            return call("DELETE", &own_path, &json!({ "gracePeriodSeconds": 0 })).map(drop);
        }
        let is_due = self.started.is_none_or(|started| started.elapsed() > RESTART_DELAY);
        if self.process.is_none() && is_due && !is_broken {
            step!("start {} from {}", self.name, spec["image"]);
            self.process = Some(self.spawn(host, &spec["command"])?);
            self.started = Some(Instant::now());
        }
        let is_ready = self.process.is_some() && self.probe(spec);
        if self.is_ready != Some(is_ready) {
            let ready = json!({
                "type": "Ready",
                "status": if is_ready { "True" } else { "False" },
                "lastTransitionTime": host.shell("date -u +%FT%TZ")?.trim(),
            });
            let status = json!({ "status": { "phase": "Running", "conditions": [ready] } });
            call("PATCH", &format!("{own_path}/status"), &status)?;
            self.is_ready = Some(is_ready);
        }
        Ok(())
    }

    fn terminate(&mut self, host: &Host, pre_stop: &Value) -> Result<()> {
        if pre_stop.is_array() && self.hook.is_none() {
            self.hook = Some(self.spawn(host, pre_stop)?);
        }
        if let Some(hook) = &mut self.hook
            && hook.try_wait()?.is_none()
        {
            return Ok(());
        }
        if let Some(process) = self.process.as_ref().filter(|_| !self.has_got_sigterm) {
            step!("SIGTERM to {}", self.name);
            kill_process(Pid::from_child(process), Signal::TERM)?;
            self.has_got_sigterm = true;
        }
        Ok(())
    }

    fn spawn(&self, host: &Host, words: &Value) -> Result<Child> {
        let mut command = self.container.command(host, words);
        host.log_to(&self.name, &mut command)?;
        Ok(command.spawn()?)
    }

    fn probe(&self, spec: &Value) -> bool {
        let probe = &spec["readinessProbe"]["httpGet"];
        let port = items(&spec["ports"]).iter().find(|port| port["name"] == probe["port"]);
        let port = port.and_then(|port| u16::try_from(port["containerPort"].as_u64()?).ok());
        let Some(port) = port else { return probe.is_null() };
        let at = SocketAddr::from((address(&self.name), port));
        http::request(at, "GET", text(&probe["path"]), &[], b"").is_ok_and(|it| it.status == 200)
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        for child in self.process.iter_mut().chain(&mut self.hook) {
            drop(child.kill());
            drop(child.wait());
        }
    }
}

impl Container {
    fn new(host: &Host, pod: &Value) -> Result<Self> {
        let (spec, security) = (&pod["spec"]["containers"][0], &pod["spec"]["securityContext"]);
        let root = format!("pods/{}", text(&pod["metadata"]["uid"]));
        let is_old = spec["image"] == "moim:release-2";
        let program = if is_old { needs::release(2)? } else { moim_binary()? };
        host.shell(&format!(
            "mkdir -p {root}/opt; cd {root}; touch opt/moim; ln -s usr/bin usr/lib usr/lib64 ."
        ))?;
        let mut mounts: Vec<(PathBuf, &str)> =
            ["/usr", "/dev", "/proc"].map(|name| (PathBuf::from(name), name)).into();
        mounts.push((host.file("etc"), "/etc"));
        for mount in items(&spec["volumeMounts"]) {
            mounts.push((volume(host, pod, text(&mount["name"]))?, text(&mount["mountPath"])));
        }
        let mut launcher = format!("mount --bind '{}' {root}/opt/moim\n", program.display());
        for (source, target) in mounts {
            fs::create_dir_all(host.file(&format!("{root}{target}")))?;
            writeln!(launcher, "mount --rbind '{}' {root}{target}", source.display())?;
        }
        let id = |key: &str| security[key].as_u64().unwrap_or(0);
        let (user, group, volumes) = (id("runAsUser"), id("runAsGroup"), id("fsGroup"));
        write!(
            launcher,
            "exec chroot --userspec +{user}:+{group} --groups +{volumes} {root} \"$@\""
        )?;

        let variables = [
            ("PATH", "/opt:/usr/bin:/usr/sbin"),
            ("KUBERNETES_SERVICE_HOST", API_IP),
            ("KUBERNETES_SERVICE_PORT", "443"),
            ("MOIM_NODE_DISK_USED_PERCENT_MAX", "100"),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let mut container = Self { launcher, variables };
        for variable in items(&spec["env"]) {
            let reference = &variable["valueFrom"]["secretKeyRef"];
            if reference.is_object() {
                let data = secret_data(text(&reference["name"]), reference)?;
                if let Some(value) = data[text(&reference["key"])].as_str() {
                    let value = host.shell(&format!("echo {value} | base64 -d"))?;
                    container.variables.insert(text(&variable["name"]).to_owned(), value);
                }
                continue;
            }
            let field = text(&variable["valueFrom"]["fieldRef"]["fieldPath"]).replace('.', "/");
            let value = pod.pointer(&format!("/{field}")).unwrap_or_else(|| &variable["value"]);
            container.variables.insert(text(&variable["name"]).to_owned(), text(value).to_owned());
        }
        container
            .variables
            .insert("POD_IP".to_owned(), address(text(&pod["metadata"]["name"])).to_string());
        Ok(container)
    }

    fn command(&self, host: &Host, words: &Value) -> Command {
        let mut command = host.command("unshare");
        command.env_clear();
        command.envs(self.variables.iter().map(|(name, value)| (name, self.expand(value))));
        command.args(["--mount", "sh", "-ec", &self.launcher, "launcher"]);
        command.args(items(words).iter().map(|word| self.expand(text(word))));
        command
    }

    /// Replaces `$(NAME)` as Kubernetes does. All pods share one network here, so the addresses that
    /// mean "this pod" are replaced too.
    fn expand(&self, word: &str) -> String {
        let word = word.replace("0.0.0.0", "$(POD_IP)").replace("127.0.0.1", "$(POD_IP)");
        let all = self.variables.iter();
        all.fold(word, |word, (name, value)| word.replace(&format!("$({name})"), value))
    }
}

/// The data of a Secret. It is null if the Secret is missing and the reference to it is optional.
fn secret_data(name: &str, reference: &Value) -> Result<Value> {
    let secrets = get("secrets")?;
    match items(&secrets["items"]).iter().find(|secret| secret["metadata"]["name"] == name) {
        Some(secret) => Ok(secret["data"].clone()),
        None if reference["optional"] == true => Ok(Value::Null),
        None => bail!("the Secret {name} does not exist"),
    }
}

/// The name of the file for a key of a Secret or `ConfigMap`, if the volume includes that key.
fn file_name<'a>(source: &'a Value, key: &'a str) -> Option<&'a str> {
    match items(&source["items"]) {
        [] => Some(key),
        wanted => wanted.iter().find(|item| item["key"] == key).map(|item| text(&item["path"])),
    }
}

/// Prepares one of a pod's volumes, and returns its directory.
fn volume(host: &Host, pod: &Value, name: &str) -> Result<PathBuf> {
    let spec = &pod["spec"];
    let volume = items(&spec["volumes"]).iter().find(|volume| volume["name"] == name);
    let volume = volume.with_context(|| format!("the pod has no volume {name}"))?;
    let directory = match volume["persistentVolumeClaim"]["claimName"].as_str() {
        Some(claim) => {
            let claim = get(&format!("persistentvolumeclaims/{claim}"))?;
            host.file("volumes").join(text(&claim["spec"]["volumeName"]))
        }
        None => host.file("volumes").join(text(&pod["metadata"]["uid"])).join(name),
    };
    fs::create_dir_all(&directory)?;
    let run = |script: &str| host.shell(&format!("cd '{}'; {script}", directory.display()));
    if let Some(secret) = volume["secret"]["secretName"].as_str() {
        for (key, value) in
            secret_data(secret, &volume["secret"])?.as_object().into_iter().flatten()
        {
            if let Some(file) = file_name(&volume["secret"], key) {
                run(&format!("echo {} | base64 -d >{file}", text(value)))?;
            }
        }
    } else if let Some(map) = volume["configMap"]["name"].as_str() {
        for (key, value) in
            get(&format!("configmaps/{map}"))?["data"].as_object().into_iter().flatten()
        {
            if let Some(file) = file_name(&volume["configMap"], key) {
                fs::write(directory.join(file), text(value))?;
            }
        }
    } else if volume["projected"].is_object() {
        let account = path(&format!("serviceaccounts/{}/token", text(&spec["serviceAccountName"])));
        let token = call("POST", &account, &json!({ "spec": {} }))?;
        fs::write(directory.join("token"), text(&token["status"]["token"]))?;
        fs::write(directory.join("namespace"), "shop")?;
        fs::copy(host.file("api/apiserver.crt"), directory.join("ca.crt"))?;
    } else if volume["persistentVolumeClaim"].is_null() {
        bail!("this kind of volume is not supported: {volume}");
    } else if let Some(group) = spec["securityContext"]["fsGroup"].as_u64() {
        run(&format!("chgrp -R {group} .; chmod -R g+rwX .; chmod g+s ."))?;
    }
    Ok(directory)
}
