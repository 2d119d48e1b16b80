"""Builds the images, as archives that each machine imports."""

import os
import re
import shutil
from pathlib import Path

from basics import ROOT, WORK, run

SPILLGATE = "localhost/spillgate"
PAUSE = "localhost/pause:1"
PAUSE_SOURCE = """
#include <signal.h>
#include <unistd.h>
static void end(int signal) { _exit(0); }
int main(void) { signal(SIGTERM, end); for (;;) pause(); }
"""


def build() -> None:
    (WORK / "images").mkdir()
    (WORK / "policy.json").write_text('{"default": [{"type": "insecureAcceptAnything"}]}')
    pause = WORK / "pause"
    pause.mkdir()
    run("cc", "-static", "-x", "c", "-o", pause / "pause", "-", stdin=PAUSE_SOURCE)
    archive(PAUSE, pause, 'FROM scratch\nCOPY pause /pause\nUSER 65535\nENTRYPOINT ["/pause"]\n')

    # The Dockerfile's first stage needs a registry. This machine's files stand in for what it builds.
    context, program = WORK / "spillgate", os.environ["SPILLGATE"]
    libraries = re.findall(r"(/\S+) \(0x", run("ldd", program)) if b"ld-linux" in Path(program).read_bytes() else []
    files = {"src/target/dist/spillgate": program, "etc/ssl/certs/ca-certificates.crt": ""}
    files |= {f"libraries{library}": library for library in libraries}
    files |= {f"src/{licence.name}": str(licence) for licence in ROOT.glob("LICENSE-*")}
    for name, source in files.items():
        (context / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source or f"/{name}", context / name)
    # cargo may need the network to collect the notices; tests/deployment/run checks them
    (context / "src/target/dist/notices").mkdir()
    (context / "src/target/dist/notices/libraries.txt").touch()
    run("strip", context / "src/target/dist/spillgate")
    dockerfile = (ROOT / "config/deploy/container/Dockerfile").read_text()
    last_stage = dockerfile[dockerfile.rindex("FROM ") :].replace("--from=build ", "")
    archive(f"{SPILLGATE}:test", context, last_stage + ("COPY libraries /\n" if libraries else ""))


def archive(name: str, context: Path, dockerfile: str) -> None:
    (context / "Dockerfile").write_text(dockerfile)
    buildah = ["buildah", "--storage-driver", "vfs", "--root", WORK / "storage", "--runroot", WORK / "storage-run"]
    policy = ["--signature-policy", WORK / "policy.json"]
    run(*buildah, "build", *policy, "--isolation", "chroot", "--tag", name, context)
    run(*buildah, "push", *policy, name, f"docker-archive:{WORK}/images/{context.name}.tar:{name}")
