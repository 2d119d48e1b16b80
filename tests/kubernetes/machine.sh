#!/bin/bash
# The first process of a machine, in new namespaces. machines.py has written the machine's files to the directory $1.
set -euo pipefail
own=$1
node=$2
address=$3

# a /run of its own that still has /run/work
mount -t tmpfs tmpfs /opt
mkdir /opt/work
mount --rbind /run/work /opt/work
mount --no-mtab --move /opt /run
mount -t tmpfs tmpfs /opt
mount -t tmpfs tmpfs /var/log
mount --bind "$own/disk" /var/lib
# The kubelet insists on these settings of the kernel. It gets plain files, and the real ones stay as they are.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p /run)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
done
mount --make-rshared /
hostname "$(basename "$own")"

until ip link show eth0 >/dev/null 2>&1; do sleep 0.1; done
# these belong to the network namespace
echo 1 >/proc/sys/net/ipv4/ip_forward
if [[ $address == *:* ]]; then
    echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
    echo 0 | tee /proc/sys/net/ipv6/conf/{all,default,eth0}/accept_dad >/dev/null
fi
ip -batch "$own/network"

containerd --config "$own/containerd.toml" &
until ctr version >/dev/null 2>&1; do sleep 0.5; done
for image in /run/work/images/*.tar; do
    ctr --namespace k8s.io images import "$image"
done
kubelet --config "$own/kubelet.json" --kubeconfig "$KUBECONFIG" --hostname-override "$node" --node-ip "$address" \
    --node-labels "kubernetes.io/hostname=$(hostname)" &
kube-proxy --kubeconfig "$KUBECONFIG" --hostname-override "$node" --bind-address "$address" --proxy-mode nftables \
    --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 \
    --oom-score-adj 0 &
wait
