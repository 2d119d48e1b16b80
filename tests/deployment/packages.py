"""Checks the .deb and the .rpm."""

import os
import shutil
import tempfile
from pathlib import Path

from basics import DEPLOY, PROGRAM, ROOT, VERSION, hold, run
from release import WORKFLOW
from tools import tool

FOLDER = DEPLOY / "packages"
INSTALLATION = ROOT / "tests/deployment/installation"
CONFIG = "/etc/spillgate/spillgate.toml"
FILES = {
    CONFIG: "-rw-r--r--",
    "/usr/bin/spillgate": "-rwxr-xr-x",
    "/usr/lib/systemd/system/spillgate.service": "-rw-r--r--",
    "/usr/share/bash-completion/completions/spillgate": "-rw-r--r--",
    "/usr/share/doc/spillgate/examples/spillgate.toml": "-rw-r--r--",
    "/usr/share/fish/vendor_completions.d/spillgate.fish": "-rw-r--r--",
    "/usr/share/licenses/spillgate/LICENSE-APACHE": "-rw-r--r--",
    "/usr/share/licenses/spillgate/LICENSE-MIT": "-rw-r--r--",
    "/usr/share/licenses/spillgate/notices/libraries.txt": "-rw-r--r--",
    "/usr/share/zsh/site-functions/_spillgate": "-rw-r--r--",
    "/usr/share/zsh/vendor-completions/_spillgate": "-rw-r--r--",
}


def pack(directory: Path, binary: Path) -> tuple[Path, Path]:
    """Returns the .deb and the .rpm."""
    notices, out = directory / "notices", Path(tempfile.mkdtemp(dir=directory))
    notices.mkdir(exist_ok=True)
    (notices / "libraries.txt").write_text("the notices\n")
    run(FOLDER / "pack", binary, notices, out)
    (deb,), (rpm,) = out.glob("*.deb"), out.glob("*.rpm")
    run("sha256sum", "--check", f"{deb.name}.sha256", f"{rpm.name}.sha256", cwd=out)
    return deb, rpm


def stripped(directory: Path) -> Path:
    """The binary without its debug information, which would take long to compress."""
    run("strip", "-o", directory / "spillgate", PROGRAM)
    return directory / "spillgate"


def with_version(binary: Path, version: str) -> Path:
    """A copy of the binary that reports another version of the same length."""
    other = binary.with_name(f"spillgate-{version}")
    other.write_bytes(binary.read_bytes().replace(VERSION.encode(), version.encode()))
    other.chmod(0o755)
    return other


def packages() -> None:
    """Checks that both packages have the same files, and mark the configuration as the user's."""
    run(tool("shellcheck"), "pack", "postinst", "prerm", "postrm", INSTALLATION, cwd=FOLDER)
    run(PROGRAM, "config", "check", FOLDER / "spillgate.toml")
    hold("./*.deb ./*.rpm" in WORKFLOW.read_text(), "the release lacks the packages")

    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        deb, rpm = pack(directory, stripped(directory))
        hold(run("dpkg-deb", "--field", deb, "Version").strip() == f"{VERSION.replace('-', '~')}-1", deb.name)

        rows = [line.split() for line in run("dpkg-deb", "--contents", deb).splitlines()]
        in_deb = {(row[-1].removeprefix("."), row[0], row[1]) for row in rows if row[0][0] != "d"}
        rows = [line.split() for line in run("rpm", "-qlvp", rpm).splitlines()]
        in_rpm = {(row[-1], row[0], f"{row[2]}/{row[3]}") for row in rows if row[0][0] != "d"}
        expected = {(path, mode, "root/root") for path, mode in FILES.items()}
        hold(in_deb == expected, f"the .deb differs in {in_deb ^ expected}")
        hold(in_rpm == expected, f"the .rpm differs in {in_rpm ^ expected}")

        hold(run("dpkg-deb", "--info", deb, "conffiles").split() == [CONFIG], "the .deb has no conffile")
        flags = run("rpm", "-qp", "--queryformat", "[%{FILEFLAGS:fflags} %{FILENAMES}\n]", rpm)
        hold(f"cn {CONFIG}" in flags.splitlines(), f"the .rpm would replace the configuration:\n{flags}")


def bootstrap(root: Path) -> None:
    """Installs a small Debian 12 from this machine's mirror."""
    mirrors = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian", "Codename: bookworm").split()
    hold(mirrors, "apt knows no mirror of Debian 12; run `apt-get update`")
    options = ["--variant=minbase", "--include=systemd,rpm"]
    # its mounts end with the namespace
    run("unshare", "--mount", tool("debootstrap"), *options, "bookworm", root, mirrors[0])


def installation() -> None:
    """Installs, upgrades and removes both packages in a fresh Debian. Needs root."""
    hold(os.geteuid() == 0, "debootstrap needs root")
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        root = directory / "root"
        bootstrap(root)

        files = root / "packages"
        files.mkdir()
        shutil.copy(INSTALLATION, files)
        shutil.copy(DEPLOY / "systemd/spillgate.service", files)
        binary = stripped(directory)
        for name, packed in {"first": binary, "second": with_version(binary, f"9{VERSION[1:]}")}.items():
            for package in pack(directory, packed):
                package.rename(files / f"{name}{package.suffix}")

        namespaces = ["unshare", "--net", "--pid", "--kill-child", f"--mount-proc={root}/proc"]
        enter = 'ip link set lo up && exec chroot "$0" env -i PATH=/usr/sbin:/usr/bin /packages/installation'
        run("timeout", "--signal=KILL", 300, *namespaces, "sh", "-c", enter, root)
