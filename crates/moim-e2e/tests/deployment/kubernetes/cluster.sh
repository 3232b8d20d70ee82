#!/bin/bash
# Runs a real Kubernetes on one machine: a control plane, cluster DNS, and nodes with a kubelet, containerd and kube-proxy.
#
#   cluster.sh start     starts the control plane in the background, and returns when its API is ready
#   cluster.sh boot N    runs the node node-N as a machine of machines.sh, with the images in images/
#   cluster.sh kill N    cuts the node's link, and kills its processes
#
# Run it as root in the scenario's directory, and in a network namespace without an uplink. That namespace has the
# control plane and the clients, and routes between the nodes.
#
#   10.77.0.1       the API and DNS
#   10.77.N.2       node N, whose router is 10.77.N.1
#   10.78.N.0/24    the pods of node N
#   10.79.0.0/24    Services
set -euo pipefail
machines=$(dirname "$0")/../machines.sh
control=10.77.0.1
zone_label=topology.kubernetes.io/zone
proxy=(kube-proxy --kubeconfig kubeconfig --proxy-mode nftables --cluster-cidr 10.78.0.0/16
  --conntrack-max-per-core 0 --oom-score-adj 0)

background() { "$@" >"logs/$1" 2>&1 & }

make_network() {
  ip address add $control/32 dev lo
  # kube-proxy rewrites only packets that have a route.
  ip route add 10.79.0.0/24 dev lo src $control
  # With these limits, a client gives up on a dead node after seconds instead of minutes.
  sysctl -qw net.ipv4.ip_forward=1 net.ipv4.tcp_syn_retries=2 net.ipv4.tcp_retries2=5
}

make_credentials() {
  openssl req -x509 -newkey rsa:2048 -nodes -keyout api.key -out api.crt -subj /CN=api \
    -addext subjectAltName=IP:$control,IP:10.79.0.1,DNS:kubernetes.default.svc 2>/dev/null
  token=$(openssl rand -hex 16)
  echo "$token,admin,admin,system:masters" >tokens.csv
  kubectl config set-cluster test --server https://$control:6443 --certificate-authority api.crt --embed-certs
  kubectl config set-credentials admin --token "$token"
  kubectl config set-context test --cluster test --user admin --namespace shop
  kubectl config use-context test
}

# The first container of each pod only holds its namespaces.
make_pause_image() {
  mkdir -p pause/root images
  install -D "$(command -v sleep)" pause/root/sleep
  ldd pause/root/sleep | grep -o '/[^ ]*' | xargs cp --parents --dereference --target-directory=pause/root
  tar -cf pause/layer.tar -C pause/root .
  umoci init --layout pause/oci
  umoci new --image pause/oci:1
  umoci raw add-layer --image pause/oci:1 pause/layer.tar
  umoci config --image pause/oci:1 --config.entrypoint /sleep --config.cmd infinity
  tar -cf images/pause.tar -C pause/oci .
}

start_api() {
  background etcd --data-dir etcd --unsafe-no-fsync --log-level error
  background kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $control --bind-address $control \
    --service-cluster-ip-range 10.79.0.0/24 --tls-cert-file api.crt --tls-private-key-file api.key \
    --token-auth-file tokens.csv --authorization-mode RBAC --kubelet-preferred-address-types InternalIP \
    --service-account-key-file api.crt --service-account-signing-key-file api.key \
    --service-account-issuer https://kubernetes.default.svc
  until kubectl get --raw /readyz >/dev/null 2>&1; do
    kill -0 $!
    sleep 2
  done
}

start_services() {
  background kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
    --root-ca-file api.crt --flex-volume-plugin-dir "$PWD/plugins" --horizontal-pod-autoscaler-downscale-stabilization 10s
  background kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
  # The times in the caches are the defaults of kubeadm.
  cat >Corefile <<END
.:53 {
  bind $control
  kubernetes cluster.local {
    kubeconfig $PWD/kubeconfig
    ttl 30
  }
  cache 30
}
END
  background coredns -conf Corefile
  background "${proxy[@]}" --hostname-override control
  background kubectl proxy --port 8001
}

print_objects() {
  cat <<END
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {pod-security.kubernetes.io/enforce: restricted}}
---
# The control plane's node has a zone of its own, and accepts no pods.
apiVersion: v1
kind: Node
metadata: {name: control, labels: {$zone_label: zone-control}}
spec: {taints: [{key: control, effect: NoSchedule}]}
status: {addresses: [{type: InternalIP, address: $control}]}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: zonal, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
  # Like a cloud's disk, a volume can move between the nodes of its zone.
  for volume in {0..2}-{a..f}; do
    mkdir "volumes/$volume"
    cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$volume}
spec:
  storageClassName: zonal
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  local: {path: "$PWD/volumes/$volume"}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: $zone_label, operator: In, values: [zone-${volume%-*}]}]}]}
END
  done
}

# Links a new network namespace to the router's, which is open as descriptor 3.
connect_node() {
  ip link add eth0 type veth peer name "node-$1" netns /proc/self/fd/3
  nsenter --net=/proc/self/fd/3 ip -batch - <<END
address add 10.77.$1.1/24 dev node-$1
link set node-$1 up
route add 10.78.$1.0/24 via 10.77.$1.2
END
  ip -batch - <<END
link set lo up
address add 10.77.$1.2/24 dev eth0
link set eth0 up
route add default via 10.77.$1.1
END
  sysctl -qw net.ipv4.ip_forward=1
}

run_kubelet() {
  cat >/run/cni/pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [
  {"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.78.$1.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
  if [ ! -e /var/lib/has-images ]; then
    for image in images/*.tar; do
      ctr --namespace k8s.io images import --base-name "docker.io/library/$(basename "$image" .tar)" "$image"
    done
    touch /var/lib/has-images
  fi
  # The nodes share one disk, and no registry could replace an image. So they never evict pods or delete images.
  # A scenario that resizes a pod creates the file pod-groups, because a kubelet without such control groups would crash.
  cat >/run/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupDriver: cgroupfs
cgroupsPerQOS: $([ -e pod-groups ] && echo true || echo false)
enforceNodeAllocatable: []
clusterDNS: [$control]
clusterDomain: cluster.local
resolvConf: /dev/null
evictionHard: {nodefs.available: 0%, imagefs.available: 0%}
imageGCHighThresholdPercent: 100
failSwapOn: false
makeIPTablesUtilChains: false
oomScoreAdj: 0
protectKernelDefaults: true
volumePluginDir: /var/lib/plugins
END
  "${proxy[@]}" &
  exec kubelet --config /run/kubelet.yaml --kubeconfig kubeconfig --node-ip "10.77.$1.2" \
    --node-labels "$zone_label=zone-$(($1 % 3))"
}

case $1 in
  start)
    make_network
    make_credentials
    make_pause_image
    start_api
    print_objects | kubectl create -f -
    start_services
    ;;
  boot) exec unshare --net "$0" connect "$2" 3</proc/self/ns/net ;;
  connect)
    connect_node "$2"
    exec "$machines" boot "node-$2" "$0" kubelet "$2" 3<&-
    ;;
  kubelet) run_kubelet "$2" ;;
  kill)
    ip link delete "node-$2"
    "$machines" kill "node-$2"
    ;;
  *) exit 2 ;;
esac
