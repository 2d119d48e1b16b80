"""Gets the programs that the test needs. They are unpacked into target/kubernetes, and nothing is installed."""

import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from basics import ROOT, TOOLS, hold, run

KEPT = ROOT / "target/kubernetes"
CONDA = ["kubernetes-server=1.34", "kubernetes-client=1.34", "kubernetes-helm=4", "etcd", "coredns"]
DEBIAN = ["containerd", "runc", "buildah", "containernetworking-plugins", "prometheus"]
# these come with what they depend on, unless the machine has it
DEBIAN_IF_MISSING = ["iproute2", "nftables", "openssl", "libgpgme11", "libdevmapper1.02.1", "libsubid4", "libseccomp2"]


def fetch() -> None:
    KEPT.mkdir(parents=True, exist_ok=True)
    if not (KEPT / "conda/complete").exists():
        hold(shutil.which("micromamba"), "micromamba is needed to get Kubernetes from conda-forge")
        print("getting Kubernetes from conda-forge", flush=True)
        shutil.rmtree(KEPT / "conda", ignore_errors=True)
        run("micromamba", "create", "--quiet", "--yes", "--prefix", KEPT / "conda", "--channel", "conda-forge", *CONDA)
        (KEPT / "conda/complete").touch()
    if not (KEPT / "debian").exists():
        print("getting containerd and Prometheus from Debian", flush=True)
        with tempfile.TemporaryDirectory(dir=KEPT) as directory:
            from_debian(Path(directory)).rename(KEPT / "debian")


def from_debian(directory: Path) -> Path:
    (directory / "lists/partial").mkdir(parents=True)
    apt = ["apt-get", "-o", f"Dir::State::Lists={directory}/lists", "-o", f"Dir::Cache={directory}"]
    run(*apt, "update")
    plan = run(*apt, "install", "--simulate", "--no-install-recommends", "--no-upgrade", *DEBIAN_IF_MISSING)
    # a version in brackets marks an upgrade
    run(*apt, "download", *DEBIAN, *re.findall(r"^Inst (\S+) \(", plan, re.MULTILINE), cwd=directory)
    for package in directory.glob("*.deb"):
        run("dpkg-deb", "-x", package, directory / "root")
    return directory / "root"


def spillgate() -> Path:
    if given := os.environ.get("SPILLGATE"):
        hold(Path(given).is_file(), f"SPILLGATE names {given}, which is not a file")
        return Path(given).resolve()
    build = ["cargo", "build", "--locked", "--release", "--bin", "spillgate", "--target-dir", "target"]
    hold(subprocess.run(build, cwd=ROOT, check=False).returncode == 0, "spillgate can't be built")
    return ROOT / "target/release/spillgate"


def search_paths() -> dict[str, str]:
    """The environment variables with which the sandbox finds the programs."""
    own = [f"{TOOLS}/debian/{name}" for name in ("usr/bin", "usr/sbin", "bin", "sbin")]
    triple = run("cc", "-dumpmachine").strip()
    return {
        "PATH": ":".join([*own, "/usr/sbin", "/usr/bin", "/sbin", "/bin", f"{TOOLS}/conda/bin"]),
        "LD_LIBRARY_PATH": f"{TOOLS}/debian/usr/lib/{triple}:{TOOLS}/debian/lib/{triple}",
    }
