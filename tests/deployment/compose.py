"""Checks the Compose file. No container runs: processes on loopback get the settings of the services."""

import json
import os
import re
import secrets
import socket
import subprocess
import tempfile
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from basics import DEPLOY, PROGRAM, ROOT, VERSION, Failed, hold, run, server, wait_for
from tools import read_yaml

FILE = DEPLOY / "compose/compose.yaml"
DOCKERFILE = (DEPLOY / "container/Dockerfile").read_text()
# Few other sockets have this address, so a port that is free here stays free until its node starts.
PEERS_HOST = "127.0.84.71"


def read_project() -> Any:
    """The file as Compose reads it. tests/setup/packages installs one of the two programs."""
    clean = ["env", "-u", "SPILLGATE_IMAGE", "READ_TOKEN=read", "ADMIN_TOKEN=admin"]
    arguments = ["--file", FILE, "--env-file", os.devnull, "config"]
    if (docker := ROOT / "target/docker-compose/bin/docker-compose").exists():
        return read_yaml(run(*clean, docker, *arguments))
    podman = ROOT / "target/podman-compose"
    hold(podman.exists(), "neither docker-compose nor podman-compose is installed; run tests/setup/packages")
    return read_yaml(run(*clean, f"PYTHONPATH={podman}", podman / "bin/podman-compose", "--dry-run", *arguments))


def check_container(name: str, service: Any) -> None:
    """Checks the settings that matter only in a real container."""
    settings = service["environment"]
    hold(service["image"] == f"spillgate:{VERSION}", f"{name} has the image {service['image']}, not that of {VERSION}")
    (port,) = service["ports"]
    hold(settings["SPILLGATE_HTTP"] == f"0.0.0.0:{port['target']}", f"the published port of {name} is not its API")
    hold(port.get("host_ip") == "127.0.0.1", f"other machines can reach {name}")
    hold(settings["SPILLGATE_CLUSTER_LISTEN"].startswith("0.0.0.0:"), f"other containers can't reach {name}")
    (volume,) = (mount for mount in service["volumes"] if mount["type"] == "volume")
    # a new volume gets the owner of the image's directory, which is the user at the time of WORKDIR
    user = re.search(rf"^USER \d+:\d+\n(?:#.*\n)*WORKDIR {volume['target']}$", DOCKERFILE, re.MULTILINE)
    if not user:
        raise Failed(f"the image's user does not own {volume['target']}, so {name} can't write to its volume")
    for secret in service["secrets"]:
        hold(not {"uid", "gid"} & set(secret), f"Docker 27 can't give a secret of {name} to a numeric user")
        # some versions of Compose print the mode as text
        hold(secret["mode"] in (0o440, "0440"), f"a secret of {name} has the mode {secret['mode']}, not 0440")
    hold("0" in service.get("group_add", []), f"{name} can't read its secrets, which belong to root")
    limits = {limit["name"] for limit in tomllib.loads((FILE.parent / "config/spillgate.toml").read_text())["limit"]}
    hold(limits.isdisjoint(service["healthcheck"]["test"]), f"{name} is unhealthy once a limit is renamed")


def free_address(held: ExitStack) -> str:
    udp = held.enter_context(socket.socket(type=socket.SOCK_DGRAM))
    udp.bind((PEERS_HOST, 0))
    return f"{PEERS_HOST}:{udp.getsockname()[1]}"


class Container:
    """A service whose files are below a new directory. As in a container, only its volumes outlast it."""

    def __init__(self, service: Any, directory: Path, peers: dict[str, str], name: str) -> None:
        self.service = service
        self.root = Path(tempfile.mkdtemp(dir=directory))
        for mount in service["volumes"]:
            is_volume = mount["type"] == "volume"
            self.link(mount["target"], (directory / "volumes" if is_volume else FILE.parent) / mount["source"])
        for secret in service["secrets"]:
            self.link(secret.get("target", f"/run/secrets/{secret['source']}"), directory / secret["source"])
        given = service["environment"]
        self.settings = {key: f"{self.root}{value}" if value[0] == "/" else value for key, value in given.items()}
        # with the real addresses, for which a node demands more than on loopback
        run(*self.command("serve", "--check"))
        seeds = given["SPILLGATE_SEED"].split(",")
        hold(set(seeds) <= set(peers), f"{name} has the seeds {seeds}, but the nodes listen at {list(peers)}")
        self.settings["SPILLGATE_SEED"] = ",".join(peers[seed] for seed in seeds)
        self.settings["SPILLGATE_CLUSTER_LISTEN"] = peers[peer_name(name, service)]
        self.settings["SPILLGATE_HTTP"] = "127.0.0.1:0"

    def link(self, target: str, source: Path) -> None:
        hold(source.exists(), f"{source} is to be mounted, but does not exist")
        path = Path(f"{self.root}{target}")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.symlink_to(source)

    def command(self, *arguments: str) -> list[str]:
        return ["env", "-i", *(f"{key}={value}" for key, value in self.settings.items()), str(PROGRAM), *arguments]

    def start(self, running: ExitStack) -> None:
        log = running.enter_context(server(self.root / "log", *self.command("serve")))
        self.settings["SPILLGATE_ADDR"] = "http://" + log(r'listening.* http="?([\d.:]+)')

    def ask(self, *arguments: str) -> Any:
        return json.loads(run(*self.command(*arguments, "--json")))

    def is_healthy(self) -> bool:
        form, program, *arguments = self.service["healthcheck"]["test"]
        hold(form == "CMD" and f'ENTRYPOINT ["{program}"]' in DOCKERFILE, "the image can't run the healthcheck")
        return subprocess.run(self.command(*arguments), capture_output=True, check=False).returncode == 0

    def sees(self, nodes: int) -> bool:
        return [member["state"] for member in self.ask("status")["cluster"]["members"]] == ["alive"] * nodes

    def has_left(self, tokens: int) -> bool:
        return bool(self.ask("peek", "exports", "user:42")["remaining"] == tokens)


def check_rights(container: Container) -> None:
    """Checks that each access token may do its caller's work, and no other."""
    commands = {"check": ["api", "user:42"], "status": [], "limit": ["set", "other", "1/s"]}
    rights = {"api": {"check"}, "read": {"status"}, "admin": set(commands)}
    for name, expected in rights.items():
        allowed = set()
        for command, arguments in commands.items():
            words = container.command(command, *arguments, "--token-file", f"{container.root}/run/secrets/{name}.token")
            if subprocess.run(words, capture_output=True, check=False).returncode == 0:
                allowed.add(command)
        hold(allowed == expected, f"{name}.token may run {allowed}, not {expected}")


def peer_name(name: str, service: Any) -> str:
    return f"{name}:{service['environment']['SPILLGATE_CLUSTER_LISTEN'].rpartition(':')[2]}"


@contextmanager
def up(services: dict[str, Any], directory: Path) -> Iterator[list[Container]]:
    """Like `docker compose up --wait`, and `down` at the end. The nodes get new addresses each time."""
    with ExitStack() as held:
        peers = {peer_name(name, service): free_address(held) for name, service in services.items()}
    containers = [Container(service, directory, peers, name) for name, service in services.items()]
    with ExitStack() as running:
        first, *others = containers
        first.start(running)
        hold(not first.is_healthy(), "a node is healthy while it waits for its seeds")
        for container in others:
            container.start(running)
        for container in containers:
            wait_for("a healthy node", container.is_healthy)
            wait_for("a cluster of three nodes", partial(container.sees, 3))
        yield containers


def compose() -> None:
    """Checks that the services form a cluster, and that a count outlasts all of them."""
    project = read_project()
    for name, service in project["services"].items():
        check_container(name, service)
    ports = [service["ports"][0]["published"] for service in project["services"].values()]
    hold(len(set(ports)) == len(ports), f"services publish the same port: {ports}")
    page = (ROOT / "docs/operating/deployment.md").read_text()
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        for name in project["volumes"]:
            (directory / "volumes" / name).mkdir(parents=True)
        for name, secret in project["secrets"].items():
            hold(secret["environment"] in page, f"the manual does not set {secret['environment']}")
            (directory / name).write_text(secrets.token_hex(32))
            (directory / name).chmod(0o400)
        with up(project["services"], directory) as (first, *others):
            check_rights(first)
            first.ask("check", "exports", "user:42", "--cost", "3")
            for other in others:
                wait_for("the count at another node", partial(other.has_left, 7))
        for volume in (directory / "volumes").iterdir():
            hold(any(volume.rglob("spillgate.snapshot")), f"the volume {volume.name} has no snapshot")
        with up(project["services"], directory) as containers:
            hold(all(container.has_left(7) for container in containers), "the count is lost after a restart")
