#!/bin/bash
# Simulates machines that run containers. Each has its own processes, mounts, host name and containerd.
#
#   machines.sh create                 makes the control group for all machines
#   machines.sh boot NAME COMMAND…     runs a machine until COMMAND exits
#   machines.sh kill NAME              kills all processes of a machine
#   machines.sh remove                 kills all machines, and removes their control group
#   machines.sh group CONTROLLER ID    prints the directory of a container's control group
#
# Run it as root in the scenario's directory. The control group has the name of that directory, and lies below the
# caller's own group. It needs control groups of version 1. A machine keeps its /var/lib and /var/log in machines/NAME.
set -euo pipefail
group=$(basename "$PWD")

# Prints this process's control group in each hierarchy, as a directory.
own_groups() {
  while IFS=: read -r _ controllers path; do
    name=${controllers#name=}
    if [ -d "/sys/fs/cgroup/${name:=unified}" ]; then echo "/sys/fs/cgroup/$name${path%/}"; fi
  done </proc/self/cgroup
}

make_group() {
  mkdir "$1"
  # A new cpuset accepts no process until it has processors and memory.
  if [[ $1 = /sys/fs/cgroup/cpuset/* ]]; then
    for file in cpuset.cpus cpuset.mems; do cat "$1/../$file" >"$1/$file"; done
  fi
}

# remove_groups PATH: kills the processes in a group and below it, and removes these groups in all hierarchies.
remove_groups() {
  for own in $(own_groups); do
    for _ in $(seq 600); do
      [ -d "$own/$1" ] || continue 2
      # shellcheck disable=SC2038 # xargs reads process ids, not file names
      find "$own/$1" -name cgroup.procs -exec cat {} + | xargs -r kill -KILL || true
      find "$own/$1" -depth -type d -delete || sleep 0.1
    done 2>/dev/null
    echo "cannot remove $own/$1" >&2
    return 1
  done
}

# Mounts each hierarchy again, so that the machine's group becomes its root.
mount_groups() {
  mount -t tmpfs none /sys/fs/cgroup
  while IFS=: read -r _ controllers _; do
    name=${controllers#name=}
    mkdir "/sys/fs/cgroup/${name:=unified}"
    case $controllers in
      '') mount -t cgroup2 none /sys/fs/cgroup/unified ;;
      name=*) mount -t cgroup -o "none,$controllers" none "/sys/fs/cgroup/$name" ;;
      *) mount -t cgroup -o "$controllers" none "/sys/fs/cgroup/$name" ;;
    esac
  done </proc/self/cgroup
}

# The kubelet and Docker want to change settings of the whole kernel. They get files with the wanted values instead.
protect_sysctls() {
  for directory in /proc/sys/{fs,kernel,vm}; do mount --bind -o ro "$directory" "$directory"; done
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p /run)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
  done
}

start_containerd() {
  cat >/run/containerd.toml <<END
version = 2
[plugins."io.containerd.internal.v1.opt"]
path = "/var/lib/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = "/run/cni"
END
  mkdir /run/cni
  containerd --config /run/containerd.toml --log-level warn &
  until ctr version >/dev/null 2>&1; do
    kill -0 $!
    sleep 0.5
  done
}

# The first process of a machine. When it exits, the kernel kills the others and removes the mounts.
init() {
  hostname "$1"
  mount -t sysfs -o ro none /sys
  mount_groups
  mount -t tmpfs none /run
  for directory in lib log; do
    mkdir -p "machines/$1/$directory"
    mount --bind "machines/$1/$directory" "/var/$directory"
  done
  protect_sysctls
  mount --make-rshared /
  start_containerd
  "${@:2}" &
  wait $!
}

case $1 in
  create) for own in $(own_groups); do make_group "$own/$group"; done ;;
  boot)
    for own in $(own_groups); do
      make_group "$own/$group/$2"
      echo $$ >"$own/$group/$2/cgroup.procs"
    done
    exec unshare --cgroup --mount --uts --pid --fork --kill-child --mount-proc "$0" init "${@:2}"
    ;;
  init) init "${@:2}" ;;
  kill) remove_groups "$group/$2" ;;
  remove) remove_groups "$group" ;;
  group) find "$(own_groups | grep "^/sys/fs/cgroup/$2")/$group" -type d -name "$3" | grep . ;;
  *) exit 2 ;;
esac
