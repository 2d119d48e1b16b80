"""A Prometheus with the files of config/deploy/prometheus. To save time, all its waits are a quarter as long."""

import itertools
import json
import re
import shutil
import urllib.parse
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

from basics import IPV6, ROOT, WORK, start, wait_for
from release import Release

SHIPPED = ROOT / "config/deploy/prometheus"
PORTS = itertools.count(9090)
SPEED = 4


def shortened(text: str) -> str:
    def shorten(match: re.Match[str]) -> str:
        return f"{match[1]}: {int(match[2]) * {'s': 1000, 'm': 60_000}[match[3]] // SPEED}ms"

    return re.sub(r"(for|_interval): (\d+)([sm])\b", shorten, text)


@cache
def address(namespace: str) -> str:
    return f"127.0.0.1:{next(PORTS)}"


def query(release: Release, expression: str) -> list[Any]:
    url = f"http://{address(release.namespace)}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
    with urllib.request.urlopen(url, timeout=60) as response:
        return list(json.load(response)["data"]["result"])


def fired(release: Release) -> set[str]:
    """The alerts that have fired since this Prometheus was started."""
    return {series["metric"]["alertname"] for series in query(release, 'ALERTS{alertstate="firing"}[1d]')}


def wait_until_fired(release: Release, name: str) -> None:
    wait_for(f"{name} fires", lambda: name in fired(release))


@contextmanager
def prometheus(release: Release) -> Iterator[None]:
    directory = WORK / f"prometheus-{release.namespace}"
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    (directory / "token").write_text(release.token("read"))
    (directory / "spillgate.rules.yml").write_text(shortened((SHIPPED / "spillgate.rules.yml").read_text()))
    text = (SHIPPED / "kubernetes.yml").read_text().replace("/etc/prometheus/spillgate.token", "token")
    text = text.replace("spillgate-peers.limits", f"{release.service()['metadata']['name']}-peers.{release.namespace}")
    # 30 s is the default
    text = text.replace("type: A,", f"type: {'AAAA' if IPV6 else 'A'}, refresh_interval: 30s,")
    if release.tls:
        text += f"    scheme: https\n    tls_config: {{ ca_file: {WORK}/tls.crt, server_name: localhost }}\n"
    (directory / "prometheus.yml").write_text(shortened(text))
    flags = [f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={directory}/data"]
    with start("prometheus", "prometheus", *flags, f"--web.listen-address={address(release.namespace)}") as process:
        try:
            wait_for("Prometheus reads three pods", lambda: len(query(release, "spillgate_build_info")) == 3)
            yield
        finally:
            process.kill()
