"""The cluster's three machines. Each is a set of namespaces with containerd, a kubelet and kube-proxy."""

import json
import os
import signal
from dataclasses import dataclass
from pathlib import Path

import images
from basics import CONTROL, IPV6, MACHINE_NETWORK, TOOLS, WORK, run, start, wait_for
from control import apply, get, namespace
from sandbox import UNSHARE

KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
    "clusterDNS": [CONTROL],
    "clusterDomain": "cluster.local",
    "resolvConf": "",
    # containers have no cgroups here
    "cgroupsPerQOS": False,
    "enforceNodeAllocatable": [],
    "failSwapOn": False,
    "localStorageCapacityIsolation": False,
    "evictionHard": {},
    "imageGCHighThresholdPercent": 100,
    "oomScoreAdj": 0,
    "protectKernelDefaults": True,
    "makeIPTablesUtilChains": False,
    "volumePluginDir": "/var/lib/kubelet/volume-plugins",
    # how soon a changed ConfigMap reaches the pods; the default is a minute
    "syncFrequency": "10s",
}
CONTAINERD = f"""version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{images.PAUSE}"
disable_cgroup = true
disable_apparmor = true
disable_hugetlb_controller = true
restrict_oom_score_adj = true
cni = {{ bin_dir = "{TOOLS}/debian/usr/lib/cni", conf_dir = "OWN/cni" }}
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = {{ BinaryName = "OWN/runc" }}
"""


@dataclass(frozen=True)
class Machine:
    number: int
    # its name in Kubernetes
    node: str

    @property
    def host(self) -> str:
        return f"machine-{self.number}"

    @property
    def directory(self) -> Path:
        return WORK / self.host

    @property
    def address(self) -> str:
        return str(MACHINE_NETWORK[10 + self.number])

    @property
    def pod_network(self) -> str:
        return f"fd00:201:{self.number}::/64" if IPV6 else f"10.201.{self.number}.0/24"

    @property
    def pid(self) -> int:
        return int((self.directory / "pid").read_text())

    def write_files(self) -> None:
        own = self.directory
        (own / "disk").mkdir(parents=True)
        (own / "cni").mkdir()
        (own / "kubelet.json").write_text(json.dumps(KUBELET))
        (own / "containerd.toml").write_text(CONTAINERD.replace("OWN", str(own)))
        (own / "runc").write_text(f'#!/bin/sh\nexec {TOOLS}/debian/usr/sbin/runc --rootless=true "$@"\n')
        (own / "runc").chmod(0o755)
        ipam = {"type": "host-local", "subnet": self.pod_network, "routes": [{"dst": "::/0" if IPV6 else "0.0.0.0/0"}]}
        pods = {"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": ipam}]}
        (own / "cni/pods.conflist").write_text(json.dumps(pods))
        network = ["link set lo up", "link set eth0 up"]
        network += [f"address add {self.address}/{MACHINE_NETWORK.prefixlen} dev eth0"]
        network += [f"route add {other.pod_network} via {other.address}" for other in MACHINES if other != self]
        (own / "network").write_text("\n".join([*network, f"route add default via {CONTROL}\n"]))
        run("ip", "route", "add", self.pod_network, "via", self.address)

    def switch_on(self) -> None:
        script = Path(__file__).with_name("machine.sh")
        pid = start(self.host, *UNSHARE, "bash", script, self.directory, self.node, self.address).pid
        (self.directory / "pid").write_text(str(pid))
        wait_for("it has a network", lambda: os.readlink(f"/proc/{pid}/ns/net") != os.readlink("/proc/1/ns/net"), 0.05)
        peer = ["peer", "name", "eth0", "address", f"02:00:00:00:00:0{self.number}", "netns", pid]
        run("ip", "link", "add", self.host, "master", "lan", "up", "type", "veth", *peer)

    def switch_off(self) -> None:
        """Cuts the cable and the power, so that no process can say goodbye."""
        run("ip", "link", "delete", self.host)
        os.kill(self.pid, signal.SIGKILL)
        wait_for("its processes have ended", lambda: not processes("/pause", self.host), 0.1)

    def is_ready(self) -> bool:
        conditions = get("node", self.node)["status"]["conditions"]
        return any(condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions)

    def nft(self, rules: str) -> None:
        run("nsenter", f"--net=/proc/{self.pid}/ns/net", "nft", "--file", "-", stdin=rules)

    def application(self) -> int:
        """The process of an idle pod on this machine, from whose network the test sends applications' requests."""
        name = f"application-{self.number}"
        if not processes("/pause", self.host):
            apply(idle_pod(name, nodeName=self.node, args=[self.host]))
        return wait_for(f"{name} runs", lambda: processes("/pause", self.host), 0.2)[0]


# some clouds use a machine's full DNS name, which may be longer than a label
LONG_NAME = "machine-3.pool-with-a-long-name.europe-north-1.compute.internal.example.com"
MACHINES = [Machine(1, "machine-1"), Machine(2, "machine-2"), Machine(3, LONG_NAME)]


def idle_pod(name: str, args: list[str] | None = None, cpu: str = "0", **spec: object) -> object:
    container = {"name": "idle", "image": images.PAUSE, "args": args or [], "resources": {"requests": {"cpu": cpu}}}
    metadata = {"name": name, "namespace": "applications"}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"containers": [container], **spec}}


def processes(*words: str, part: str = "cmdline") -> list[int]:
    """The sandbox's processes that have all these words in their command line, or in another `part` of /proc/PID."""
    found = []
    for path in Path("/proc").glob(f"[0-9]*/{part}"):
        try:
            if set(words) <= set(path.read_text(errors="replace").split("\0")):
                found.append(int(path.parent.name))
        except OSError:
            # it has just ended
            continue
    return found


def start_all() -> None:
    for machine in MACHINES:
        machine.write_files()
        machine.switch_on()
    namespace("applications", "baseline")
    for machine in MACHINES:
        wait_for(f"{machine.host} is ready", machine.is_ready)
    for machine in MACHINES:
        machine.application()
