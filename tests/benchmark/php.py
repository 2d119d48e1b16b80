"""The CPU time of a worker of PHP-FPM for a check."""

import socket
import struct
import tempfile
from pathlib import Path
from statistics import median

from fleet import Fleet, limit
from host import LOAD_CORE, SERVER_CORE, MeasurementError, Server, Setup, free_port
from page import ROOT, number, table

REQUESTS = 40
HEADERS = {
    "nothing": "'\"api\"'",
    "package": "(new Spillgate\\Client())->check('api', 'ann')->headers['RateLimit']",
}
MEMORIES = {"APCu": ["-dextension=apcu"], "files": []}
# the types of FastCGI's records
BEGIN, PARAMETERS, INPUT = 1, 4, 5


def write_scripts(folder: Path) -> None:
    """Each script loads its classes from a map, as Composer does."""
    source = ROOT / "clients/php/src"
    files = {
        "\\".join(["Spillgate", *file.relative_to(source).with_suffix("").parts]): file
        for file in source.rglob("*.php")
    }

    entries = ", ".join(f"'{name}' => '{file}'" for name, file in files.items())
    loader = f"spl_autoload_register(fn ($class) => require [{entries}][$class]);"
    for name, header in HEADERS.items():
        (folder / f"{name}.php").write_text(f"<?php {loader} echo {header};")


def request(port: int, script: Path) -> None:
    parameters = {b"SCRIPT_FILENAME": bytes(script), b"REQUEST_METHOD": b"GET"}
    pairs = b"".join(bytes([len(name), len(value)]) + name + value for name, value in parameters.items())
    records = [(BEGIN, struct.pack(">H6x", 1)), (PARAMETERS, pairs), (PARAMETERS, b""), (INPUT, b"")]

    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(b"".join(struct.pack(">BBHH2x", 1, kind, 1, len(body)) + body for kind, body in records))
        response = connection.makefile("rb").read()
    if b'"api"' not in response:
        raise MeasurementError(f"{script.name} got no decision: {response!r}")


def micros(setup: Setup, folder: Path, settings: list[str]) -> float:
    """The worker's time for a check, without that of a request that checks nothing."""
    port = free_port()
    pool = f"listen = 127.0.0.1:{port}\npm = static\npm.max_children = 1\nclear_env = no"
    (folder / "fpm.conf").write_text(f"[global]\nerror_log = {folder}/log\ndaemonize = no\n[www]\n{pool}\n")

    program = max(Path("/usr/sbin").glob("php-fpm*"))
    extensions = ["-dzend_extension=opcache", "-dextension=posix"]
    options = [*extensions, "-dopcache.file_update_protection=0", f"-dsys_temp_dir={folder}", *settings]

    with Fleet(setup, limit("api", "1000000/s")) as fleet:
        node = fleet.single(SERVER_CORE)
        variable = f"SPILLGATE_URLS=http://127.0.0.1:{node.http}"
        with Server(["env", variable, program, "-n", *options, "-R", "-y", folder / "fpm.conf"], LOAD_CORE) as fpm:
            fpm.wait_for_port(port)
            request(port, folder / "nothing.php")
            worker = Path(f"/proc/{fpm.process.pid}/task/{fpm.process.pid}/children").read_text().split()[0]
            schedule = Path(f"/proc/{worker}/schedstat")

            def one_round(name: str) -> float:
                before = int(schedule.read_text().split()[0])
                for _ in range(REQUESTS):
                    request(port, folder / f"{name}.php")
                return (int(schedule.read_text().split()[0]) - before) / REQUESTS / 1000

            rounds = [{name: one_round(name) for name in HEADERS} for _ in range(5 * setup.rounds)]
    return median(each["package"] - each["nothing"] for each in rounds)


def measure(setup: Setup) -> str:
    with tempfile.TemporaryDirectory() as folder:
        write_scripts(Path(folder))
        rows = [[memory, number(micros(setup, Path(folder), settings))] for memory, settings in MEMORIES.items()]
    return table(["the workers share", "CPU time for a check, µs"], rows)
