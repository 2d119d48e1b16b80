"""Cases for the chart's defaults. Most share one installation, and leave it as they found it."""

import os
import secrets
import signal
import time
from collections import Counter
from functools import cache, partial
from typing import Any

import alerts
from basics import IPV6, hold, say, wait_for
from control import apply, get, kubectl
from load import in_application, load
from machines import MACHINES, Machine, idle_pod, processes
from quotas import Quotas
from release import CONFIG, Api, Release, is_ready
from watch import watched

FIRST, SECOND, THIRD = MACHINES
# within this many seconds, the other pods have noticed that a machine has vanished
FIRST_SECONDS = 4


@cache
def installed() -> Release:
    release = Release("spillgate", "limits", {"redisProtocol": True, "networkPolicy": {"enabled": True}})
    release.install()
    release.settle()
    for machine in MACHINES:
        wait_for("applications are served by the pod beside them", partial(is_served_nearby, release, machine))
    return release


def is_served_nearby(release: Release, machine: Machine) -> bool:
    address, token = release.service()["spec"]["clusterIP"], release.token("read")
    nodes = in_application(machine, lambda: {Api(address, token).json("/v1/cluster")["node"] for _ in range(20)})
    return nodes.result() == {machine.node}


def install() -> None:
    """A first installation in a restricted namespace. The application's token can only ask."""
    release = installed()
    with watched(release):
        application, reader, admin = (release.apis(kind)[0] for kind in ("api", "read", "admin"))
        for api in (application, reader):
            statuses = [api.send("PUT", "/v1/limits/quota", {"rate": "1M/s"})[0], api.send("POST", "/v1/drain", {})[0]]
            hold(statuses == [403, 403], f"a token without the right changes a limit or drains: {statuses}")
        statuses = [admin.send("PUT", "/v1/limits/new", {"rate": "1/s"})[0], admin.send("DELETE", "/v1/limits/new")[0]]
        hold(max(statuses) < 300, f"the admin's token can't change limits: {statuses}")
        status = release.command(release.pods()[0], "status")
        hold(status.returncode == 0, status.stdout + status.stderr)


def rollouts() -> None:
    """Five rollouts. No request fails, no pod begins alone, and `doctor` finds nothing afterwards."""
    release = installed()
    with watched(release):
        waited = 0
        for _ in range(5):
            release.roll()
            logs = release.logs()
            hold(logs.count("joined the cluster and ready") == 3, f"not all pods have joined a cluster: {logs}")
            waited += logs.count("waits for seeds that don't answer")
        say(f"{waited} of 15 pods had to wait for addresses that respond")
        release.settle()
        for pod in release.pods():
            doctor = release.command(pod, "doctor")
            hold(doctor.returncode == 0, doctor.stdout + doctor.stderr)


def killed() -> None:
    """A container is killed, as if it had run out of memory. Only requests from its machine may fail."""
    release = installed()
    with watched(release, may_fail=True, may_fire=["SpillgatePeerSilent"]) as quotas:
        with load(release, [FIRST, THIRD], quotas.used_up) as elsewhere:
            restarts = release.pod_on(SECOND.node)["status"]["containerStatuses"][0]["restartCount"]
            (pid,) = processes(
                f"SPILLGATE_NODE_ID={SECOND.node}", f"HOSTNAME={name_on(release, SECOND)}", part="environ"
            )
            os.kill(pid, signal.SIGKILL)
            wait_for(
                "the container is started again",
                lambda: release.pod_on(SECOND.node)["status"]["containerStatuses"][0]["restartCount"] > restarts,
            )
            release.settle()
        hold(not elsewhere.failures, f"on the other machines, {elsewhere}")


def name_on(release: Release, machine: Machine) -> str:
    return str(release.pod_on(machine.node)["metadata"]["name"])


def wrong_values() -> None:
    """A wrong rate fails the upgrade. If the check is skipped, the old limits stay and an alert fires."""
    release, wrong = installed(), CONFIG.replace("1000/s", "100/sek")
    with watched(release, may_fire=["SpillgateConfigurationRefused"]):
        done = release.helm(config=wrong)
        hold(done.returncode != 0, "the upgrade has succeeded")
        hold("100/sek" in done.stdout + done.stderr, f"Helm does not show the error: {done.stdout}{done.stderr}")
        in_force = get("configmap", "spillgate", "--namespace", release.namespace)["data"]["spillgate.toml"]
        hold(in_force == CONFIG, f"the configuration has changed: {in_force}")
        release.install("--no-hooks", config=wrong)
        try:
            alerts.wait_until_fired(release, "SpillgateConfigurationRefused")
        finally:
            release.install()
        wait_for(
            "the pods have the right file again",
            lambda: len(alerts.query(release, "spillgate_configuration_refused == 0")) == 3,
        )


def full_node() -> None:
    """An important application wants all of a machine's processors. spillgate keeps its place."""
    release = installed()
    apply({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": "high"}, "value": 1000})
    cpu, before = get("node", FIRST.node)["status"]["allocatable"]["cpu"], name_on(release, FIRST)
    with watched(release):
        apply(idle_pod("large", cpu=cpu, priorityClassName="high", nodeSelector={"kubernetes.io/hostname": FIRST.host}))
        try:
            large = partial(get, "pod", "large", "--namespace", "applications")
            verdict = wait_for("the scheduler has decided", lambda: large()["status"].get("conditions"))[0]
            hold("Insufficient cpu" in verdict.get("message", ""), f"the machine is not full: {verdict}")
            hold("nominatedNodeName" not in large()["status"], "spillgate is being preempted")
            hold(is_ready(release.pod_on(FIRST.node)) and name_on(release, FIRST) == before, "spillgate was preempted")
            # the application may take the place that this leaves, but must give it back
            kubectl("delete", "pod", before, "--namespace", release.namespace)
            release.settle()
        finally:
            kubectl("delete", "pod", "large", "--namespace", "applications", "--ignore-not-found")


def drained() -> None:
    """A machine is drained, tainted and switched off, as docs/operating/deployment.md says. Nobody misses its pod."""
    release = installed()
    try:
        with watched(release, [FIRST, THIRD]):
            kubectl("drain", SECOND.node, "--ignore-daemonsets", "--force")
            kubectl("taint", "node", SECOND.node, "shutdown=true:NoExecute")
            wait_for("its pod has stopped", lambda: not release.pod_on(SECOND.node))
            SECOND.switch_off()
            release.settle(2)
            away = [api.send("GET", "/metrics")[1].count(b"\nspillgate_members_away 0") for api in release.apis("read")]
            hold(away == [1, 1], "the pod is missed")
    finally:
        kubectl("uncordon", SECOND.node)
        kubectl("taint", "node", SECOND.node, "shutdown-")
        SECOND.switch_on()
    release.settle()


def vanished() -> None:
    """A machine vanishes, and comes back much later. Alerts fire, and its share of the quotas is not lost."""
    release, expected = installed(), ["SpillgatePeerSilent", "SpillgateNodeNotScraped", "SpillgateNodeAway"]
    with watched(release, [FIRST, SECOND], may_fire=expected):
        meanwhile = Quotas(release)
        THIRD.switch_off()
        try:
            for name in expected:
                alerts.wait_until_fired(release, name)
            wait_for("Kubernetes has noticed", lambda: len(release.apis("api")) == 2)
            meanwhile.verify()
        finally:
            THIRD.switch_on()
        release.settle()


def cut_off() -> None:
    """A new pod can't reach its peers. Others respond for it, it stays unready, and an alert fires."""
    release = installed()
    quotas, old, token = Quotas(release), release.pod_on(FIRST.node), release.token("read")
    family, address = "ip6" if IPV6 else "ip", old["status"]["podIP"]
    # the old pod can still say goodbye
    rule = f"udp dport 8471 {family} saddr != {address} {family} daddr != {address} drop"
    FIRST.nft(f"table inet cut {{ chain cut {{ type filter hook forward priority 0; {rule}; }}; }}")
    try:
        with alerts.prometheus(release):
            with load(release, MACHINES, quotas.used_up) as counts:
                kubectl("delete", "pod", old["metadata"]["name"], "--namespace", release.namespace)
                new = wait_for("there is a new pod", lambda: release.pod_on(FIRST.node))["metadata"]["name"]
                address = wait_for("it has an address", lambda: release.pod_on(FIRST.node)["status"].get("podIP"))
                status = partial(Api(address, token).json, "/v1/cluster")
                wait_for(f"{new} has run for 70 s", lambda: status()["uptime_ms"] > 70_000)
                hold(status()["state"] == "joining", "a pod without data has begun alone")
            hold(not counts.failures and not counts.granted_again, f"{counts}, {counts.granted_again} granted again")
            alerts.wait_until_fired(release, "SpillgateClusterSplit")
            say(f"{counts}; alerts: {', '.join(sorted(alerts.fired(release)))}")
    finally:
        FIRST.nft("delete table inet cut")
    release.settle()
    wait_for("it has joined", lambda: status()["state"] == "ready")
    quotas.verify()


def vanished_rollout() -> None:
    """A Deployment is rolled out while a machine has vanished. After the first seconds, no ready pod denies."""
    config = CONFIG.replace('forget_after = "20s"', 'forget_after = "10m"')
    release = Release("rolling", "rolling", {"kind": "Deployment", "config": config})
    release.install()
    release.settle()
    quotas, old, token = Quotas(release), release.pods(), release.token("api")
    hold(release.pod_on(THIRD.node), "the machine that is to vanish has no pod")

    def serving() -> list[Any]:
        return [pod for pod in release.pods() if is_ready(pod) and pod["spec"]["nodeName"] != THIRD.node]

    kubectl("cordon", THIRD.node)
    THIRD.switch_off()
    try:
        vanished_at, reasons = time.monotonic(), Counter[str]()
        kubectl("rollout", "restart", release.workload(), "--namespace", release.namespace)

        def is_replaced() -> bool:
            pods = serving()
            for pod in pods if time.monotonic() - vanished_at > FIRST_SECONDS else []:
                reasons.update(decisions(Api(pod["status"]["podIP"], token, timeout=3)))
            return len({pod["metadata"]["uid"] for pod in pods} - {pod["metadata"]["uid"] for pod in old}) == 3

        wait_for("three new pods are ready", is_replaced, 0.1)
        wait_for("the old pods have stopped", lambda: is_replaced() and len(release.pods()) <= 4, 0.1)
        say(f"the ready pods have responded with {dict(reasons)}")
        hold(set(reasons) == {"allowed"}, "a ready pod has denied a request within its limit")
        quotas.verify([Api(pod["status"]["podIP"], token) for pod in serving()])
    finally:
        release.uninstall()
        kubectl("uncordon", THIRD.node)
        THIRD.switch_on()


def decisions(api: Api) -> list[str]:
    """Asks a pod for new keys under both limits. Returns the reason of each denial, and `allowed` for each grant."""
    bodies = [{"limit": limit, "key": secrets.token_hex(8), "wait_ms": 500} for limit in ("api", "quota") * 5]
    try:
        return [api.json("/v1/check", body)["reason"] or "allowed" for body in bodies]
    finally:
        api.connection.close()
