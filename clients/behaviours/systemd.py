"""A stand-in for systemd's store of descriptors."""

import fcntl
import os
import socket
from contextlib import contextmanager, suppress

from servers import running, until


class Service:
    """Keeps the sockets that a daemon stores when it stops, and gives them to the next one."""

    def __init__(self, notices):
        self.notices = notices
        # names and descriptors
        self.stored = []

    @contextmanager
    def start(self, command, env):
        """Works like `running`."""
        names, descriptors = [name for name, _ in self.stored], [fd for _, fd in self.stored]
        env = env | {"NOTIFY_SOCKET": self.notices.getsockname(), "FDSTORE": "16"}
        if self.stored:
            env |= {"LISTEN_FDS": str(len(names)), "LISTEN_FDNAMES": ":".join(names)}

        moves = " ".join(f"{number}<&{fd} {fd}<&-" for number, fd in enumerate(descriptors, 3))
        wrapped = ["/bin/bash", "-c", f'LISTEN_PID=$$ exec "$@" {moves}', "-", *command]
        with running(wrapped, env=env, pass_fds=descriptors) as process:
            self.forget()
            yield process

    def stop(self, process):
        def has_ended():
            is_over = process.poll() is not None
            self.take_notices()
            return is_over

        process.terminate()
        until("the daemon stops", has_ended)

    def take_notices(self):
        with suppress(BlockingIOError):
            while True:
                text, descriptors, _, _ = socket.recv_fds(self.notices, 4096, 16)
                fields = dict(line.partition("=")[::2] for line in text.decode().splitlines())
                for fd in descriptors:
                    # above the numbers that the next process gets
                    self.stored.append((fields.get("FDNAME", "stored"), fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, 100)))
                    os.close(fd)

    def forget(self):
        while self.stored:
            os.close(self.stored.pop()[1])


@contextmanager
def service(directory):
    path = directory / "notices"
    path.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as notices:
        notices.bind(str(path))
        one = Service(notices)
        try:
            yield one
        finally:
            one.forget()
