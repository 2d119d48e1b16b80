"""Makes network namespaces, and carries the packets between them with a delay. Needs root.

`router.py MACHINES ROUND_TRIP_MS` prints the path of each namespace. Machine n has the address 10.99.0.n, counted from
1. The namespaces end with this process. Not every kernel has netem, and vde's wirefilter waits for whole milliseconds.
"""

import collections
import ctypes
import fcntl
import os
import select
import struct
import subprocess
import sys
import time

CLONE_NEWNET, TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x40000000, 0x400454CA, 0x1, 0x1000


def address(machine: int) -> str:
    """The address of the machine with that index."""
    return f"10.99.0.{machine + 1}"


def add_machine(machine: int) -> int:
    """Moves this process into a new namespace, and prints its path. Returns the other end of its network device."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "cannot make a network namespace; this needs root")
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"wire", IFF_TUN | IFF_NO_PI))
    commands = f"link set lo up\naddress add {address(machine)}/24 dev wire\nlink set wire up\n"
    subprocess.run(["ip", "-batch", "-"], input=commands, text=True, check=True)
    print(f"/proc/{os.getpid()}/fd/{os.open('/proc/self/ns/net', os.O_RDONLY)}", flush=True)
    return device


def route(devices: list[int], delay: float) -> None:
    """Passes each IPv4 packet to its machine after `delay` seconds."""
    queue: collections.deque[tuple[float, int, bytes]] = collections.deque()
    while True:
        timeout = max(0.0, queue[0][0] - time.monotonic()) if queue else None
        for device in select.select(devices, [], [], timeout)[0]:
            packet = os.read(device, 65536)
            if packet[0] >> 4 == 4 and 1 <= packet[19] <= len(devices):
                queue.append((time.monotonic() + delay, devices[packet[19] - 1], packet))
        while queue and queue[0][0] <= time.monotonic():
            os.write(*queue.popleft()[1:])


if __name__ == "__main__":
    route([add_machine(machine) for machine in range(int(sys.argv[1]))], float(sys.argv[2]) / 2000)
