"""Checks what a release is made of. Its scripts run with stand-ins for the compiler, Docker and crates.io."""

import json
import os
import re
import shutil
import sys
import tarfile
import tempfile
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from basics import DEPLOY, MANIFEST, ROOT, VERSION, Failed, hold, run
from tools import read_yaml, tool

WORKFLOW = ROOT / ".github/workflows/release.yml"
SCRIPTS = ["config/deploy/release", "config/deploy/container/pack", ".github/publish-crates"]
LICENCES = ["LICENSE-APACHE", "LICENSE-MIT"]
PACKED = [*LICENCES, "config/spillgate.toml", "config/deploy/systemd/spillgate.service"]
# Each program is its target's name. The target is the last argument of `cargo build`.
COMPILER = {
    "rustc": 'echo "$PWD/sysroot"',
    "cargo": 'mkdir -p "target/${!#}/dist"; install -m 755 <(echo "${!#}") "target/${!#}/dist/spillgate"',
    "python3": 'mkdir -p "${!#}"; touch "${!#}/libraries.txt"',
    "readelf": "",
    "git": "echo 0",
}
# keeps the platform and the directory that replaces the first stage
DOCKER = """
[ "$1" = build ] || exit 0
for word; do
    case $word in
        build=*) cp -rT "${word#build=}" stage ;;
        linux/*) echo "$word" >platform ;;
    esac
done
"""
# Takes a crate only once. Rejects the crate in the file `rejected`, and a sixth one until somebody has slept.
CRATES_IO = {
    "cargo": """
        touch published rejected
        if grep -qx "${!#}" published; then echo "error: crate ${!#}@1.2.3 already exists on crates.io index"
        elif grep -qx "${!#}" rejected; then echo "error: the remote server responded with an error (status 403)"
        elif [ "$(wc -l <published)" = 5 ] && [ ! -e slept ]; then echo "error: (status 429 Too Many Requests)"
        else echo "${!#}" >>published; exit 0
        fi >&2
        exit 101
    """,
    "sleep": "touch slept",
}


@contextmanager
def clone(stand_ins: dict[str, str]) -> Iterator[Path]:
    """A directory with the scripts and the files that they read. `stand_ins` has programs as Bash scripts."""
    with tempfile.TemporaryDirectory() as temporary:
        root = Path(temporary)
        for name in ["Cargo.toml", *SCRIPTS, *PACKED]:
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, root / name)
        (root / "bin").mkdir()
        for name, text in stand_ins.items():
            (root / "bin" / name).write_text(f"#!/usr/bin/env bash\n{text}\n")
            (root / "bin" / name).chmod(0o755)
        yield root


def script(root: Path, name: str, *arguments: str) -> str:
    return run("env", "-u", "CARGO_REGISTRY_TOKEN", f"PATH={root}/bin:{os.environ['PATH']}", root / name, *arguments)


def build(root: Path, target: str) -> None:
    (root / "sysroot/lib/rustlib" / target / "lib").mkdir(parents=True)
    script(root, "config/deploy/release", target)


def targets() -> list[str]:
    return [row["target"] for row in read_yaml(WORKFLOW.read_text())["jobs"]["build"]["strategy"]["matrix"]["include"]]


def image() -> None:
    """Lints the Dockerfile and the scripts, and checks that `pack` gives the last stage what it copies."""
    run(tool("hadolint"), DEPLOY / "container/Dockerfile")
    run(tool("shellcheck"), *SCRIPTS, cwd=ROOT)
    copied = re.findall(r"^COPY --from=build /(\S+) (\S+)", (DEPLOY / "container/Dockerfile").read_text(), re.MULTILINE)
    sources = {destination: source for source, destination in copied}
    hold({f"/licenses/{name}" for name in [*LICENCES, "notices"]} <= set(sources), "the image lacks a licence")
    architectures = {"x86_64": "amd64", "aarch64": "arm64"}
    hold({target.split("-")[0] for target in targets()} == set(architectures), f"the workflow builds {targets()}")
    for target in targets():
        architecture = architectures[target.split("-")[0]]
        with clone(COMPILER | {"docker": DOCKER}) as root:
            build(root, target)
            script(root, "config/deploy/container/pack", target)
            missing = [source for source in sources.values() if not (root / "stage" / source).exists()]
            hold(not missing, f"the Dockerfile copies {missing}, which `pack` does not provide")
            hold((root / "stage" / sources["/spillgate"]).read_text().strip() == target, "it is another program")
            hold((root / "platform").read_text().strip() == f"linux/{architecture}", f"{target} is not {architecture}")
            checksum = f"spillgate-{VERSION}-image-{architecture}.tar.gz.sha256"
            run("sha256sum", "--check", checksum, cwd=root / "target/release-files")


def notices() -> None:
    """Checks that an archive has the notices, and that they cover the crates and the C code in them."""
    with clone(COMPILER) as root:
        build(root, targets()[0])
        (archive,) = (root / "target/release-files").glob("*.tar.gz")
        with tarfile.open(archive, "r:gz") as packed:
            names = {name.partition("/")[2] for name in packed.getnames()}
        hold({*LICENCES, "notices/libraries.txt"} <= names, f"{archive.name} has only {names}")
    with tempfile.TemporaryDirectory() as directory:
        run(sys.executable, "-B", DEPLOY / "notices", "--target", f"{os.uname().machine}-unknown-linux-musl", directory)
        text = Path(directory, "libraries.txt").read_text()
        hold(Path(directory, "rust.html").is_file(), "the notices of the standard library are missing")
    crates = [f"\n{name} " for name in MANIFEST["dependencies"] if not name.startswith("spillgate")]
    missing = [part for part in [*crates, "jemalloc/COPYING", "Lua.org", "Rich Felker"] if part not in text]
    hold(not missing, f"the notices lack {missing}")
    hold("\nproptest " not in text, "the notices have a library that only tests use")


def binstall() -> None:
    """Checks that `cargo binstall` is told the archive's name, and the program's path in it."""
    metadata = MANIFEST["package"]["metadata"]["binstall"]
    hold(metadata["pkg-fmt"] == "tgz", f"the archives are not in the format {metadata['pkg-fmt']}")
    for target in targets():
        values = {"repo": "REPO", "name": MANIFEST["package"]["name"], "bin": MANIFEST["bin"][0]["name"]}
        values |= {"version": VERSION, "target": target}
        url, path = (metadata[key].replace(" ", "").format_map(values) for key in ("pkg-url", "bin-dir"))
        with clone(COMPILER) as root:
            build(root, target)
            (archive,) = (root / "target/release-files").glob("*.tar.gz")
            hold(url == f"REPO/releases/download/v{VERSION}/{archive.name}", f"{url} is not {archive.name}")
            with tarfile.open(archive, "r:gz") as packed:
                programs = [member.name for member in packed if member.isfile() and member.mode & 0o100]
            hold(programs == [path], f"{archive.name} has the programs {programs}, not {path}")


def published_crates() -> list[str]:
    """The order of publishing, after a run that fails halfway and a second run."""
    with clone(CRATES_IO) as root:
        (root / "rejected").write_text("spillgate-sim\n")
        try:
            script(root, ".github/publish-crates")
        except Failed as error:
            hold("status 403" in str(error), f"cargo's message is not shown: {error}")
        else:
            raise Failed("publish-crates succeeds although a crate is rejected")
        (root / "rejected").unlink()
        script(root, ".github/publish-crates")
        return (root / "published").read_text().split()


def check_licences(directory: Path) -> None:
    for name in LICENCES:
        path = directory / name
        hold(path.is_file() and path.read_bytes() == (ROOT / name).read_bytes(), f"{path} must equal {ROOT / name}")


def crates() -> None:
    """Checks that each crate is published after those it depends on, and has what crates.io asks for."""
    order = published_crates()
    metadata = json.loads(run("cargo", "metadata", "--quiet", "--no-deps", "--offline", "--format-version=1", cwd=ROOT))
    packages = {package["name"]: package for package in metadata["packages"] if package["publish"] != []}
    hold(sorted(order) == sorted(packages), f"publish-crates publishes {order}, but there are {list(packages)}")
    for position, name in enumerate(order):
        hold(packages[name]["description"] and packages[name]["license"], f"{name} needs a description and a licence")
        # cargo follows symbolic links
        check_licences(Path(packages[name]["manifest_path"]).parent)
        for dependency in packages[name]["dependencies"]:
            # cargo leaves out a dependency of the tests that has only a path
            if "path" in dependency and (dependency["kind"], dependency["req"]) != ("dev", "*"):
                hold(dependency["req"] == f"^{VERSION}", f"{name} must name the version of {dependency['name']}")
                hold(dependency["name"] in order[:position], f"{name} is published before {dependency['name']}")


def publishers() -> None:
    """Checks that packages are published without a stored token, and that no other job may act as the publisher."""
    text = WORKFLOW.read_text()
    secrets = set(re.findall(r"secrets\.(\w+)", text))
    hold(secrets == {"IMAGE_TOKEN"}, f"the workflow reads the secrets {secrets}")
    jobs = read_yaml(text)["jobs"]
    trusted = {name for name, job in jobs.items() if job.get("permissions", {}).get("id-token") == "write"}
    hold(trusted == {"npm", "pypi", "crates"}, f"the jobs {trusted} may publish packages")


def first_match(path: str, pattern: str) -> str:
    return str(re.findall(pattern, (ROOT / path).read_text())[0])


def versions() -> None:
    """Checks that all that a release publishes has the program's version. No registry lets an upload be replaced."""
    found = {
        "clients/node": json.loads((ROOT / "clients/node/package.json").read_text())["version"],
        "clients/python": tomllib.loads((ROOT / "clients/python/pyproject.toml").read_text())["project"]["version"],
        "clients/java": first_match("clients/java/pom.xml", "<version>(.*?)<"),
        "docs/integrations/java.md": first_match("docs/integrations/java.md", "<version>(.*?)<"),
        "clients/ruby": first_match("clients/ruby/lib/spillgate/version.rb", 'VERSION = "(.*?)"'),
        "clients/ruby/README.md": first_match("clients/ruby/README.md", 'tag: "v(.*?)"'),
        "docs/integrations/ruby.md": first_match("docs/integrations/ruby.md", 'tag: "v(.*?)"'),
        "clients/php": json.loads((ROOT / "clients/php/composer.json").read_text())["version"],
        "config/deploy/helm": read_yaml((DEPLOY / "helm/Chart.yaml").read_text())["appVersion"],
    }
    others = {name: version for name, version in found.items() if version != VERSION}
    hold(not others, f"the version in Cargo.toml is {VERSION}, but there are also {others}")
