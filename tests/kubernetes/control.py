"""Kubernetes' control plane with CoreDNS, and access to its API."""

import json
import secrets
from typing import Any

from basics import CONTROL, IPV6, SERVICE_NETWORK, WORK, run, start, wait_for, with_port

KUBECONFIG = WORK / "kubeconfig"
# as kubeadm sets it up
COREFILE = f"""cluster.local:53 {{
    kubernetes cluster.local {{
        kubeconfig {KUBECONFIG} test
        ttl 30
    }}
    cache 30
}}
"""


def kubectl(*arguments: object, stdin: str = "") -> str:
    return run("kubectl", *arguments, stdin=stdin)


def get(*arguments: object) -> Any:
    return json.loads(kubectl("get", *arguments, "--output", "json"))


def apply(*resources: Any) -> None:
    kubectl("apply", "--filename", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": resources}))


def namespace(name: str, security: str = "restricted") -> None:
    labels = {"pod-security.kubernetes.io/enforce": security}
    apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})


def write_credentials() -> None:
    token = secrets.token_hex()
    (WORK / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    run("openssl", "genrsa", "-out", WORK / "accounts.key", 2048)
    server = {"server": f"https://{with_port(CONTROL, 6443)}", "insecure-skip-tls-verify": True}
    configuration = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    KUBECONFIG.touch(0o600)
    KUBECONFIG.write_text(json.dumps(configuration))


def start_all() -> None:
    write_credentials()
    etcd, key = "http://127.0.0.1:2379", WORK / "accounts.key"
    start("etcd", "etcd", "--data-dir", WORK / "etcd", "--listen-client-urls", etcd, "--advertise-client-urls", etcd)
    start(
        "apiserver",
        "kube-apiserver",
        f"--etcd-servers={etcd}",
        f"--bind-address={CONTROL}",
        f"--advertise-address={CONTROL}",
        f"--cert-dir={WORK}/apiserver",
        f"--token-auth-file={WORK}/tokens.csv",
        f"--service-account-key-file={key}",
        f"--service-account-signing-key-file={key}",
        "--service-account-issuer=https://kubernetes.default.svc",
        f"--service-cluster-ip-range={SERVICE_NETWORK}",
        "--kubelet-preferred-address-types=InternalIP",
        "--disable-admission-plugins=ServiceAccount",
        # needs a newer etcd
        "--feature-gates=SizeBasedListCostEstimate=false",
    )
    wait_for("the API server is ready", lambda: kubectl("get", "--raw", "/readyz"))
    alone = [f"--kubeconfig={KUBECONFIG}", "--leader-elect=false", "--secure-port=0"]
    alone += ["--bind-address=::"] if IPV6 else []
    start("controllers", "kube-controller-manager", *alone, f"--flex-volume-plugin-dir={WORK}/plugins")
    start("scheduler", "kube-scheduler", *alone)
    (WORK / "Corefile").write_text(COREFILE)
    start("coredns", "coredns", "-conf", WORK / "Corefile")
