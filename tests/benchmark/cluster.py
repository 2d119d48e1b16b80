"""Clusters of real processes: the cost of gossip, the time until all peers confirm a grant, and the memory per key."""

import contextlib
import json
import selectors
import socket
import tempfile
import time

from host import PROGRAMS, Daemon, Server, median, run
from ways import load, own_body

# each key gets one request a second, and none is refused
ACTIVE = '[[limit]]\nname = "api"\nrate = "1000/s"\nburst = 1000\n'
IDLE = '[[limit]]\nname = "api"\nrate = "1/h"\nburst = 1000\n'


def free_addresses(count):
    """This many free UDP addresses."""
    ports = [socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for _ in range(count)]
    for port in ports:
        port.bind(("127.0.0.1", 0))
    addresses = [f"127.0.0.1:{port.getsockname()[1]}" for port in ports]
    for port in ports:
        port.close()
    return addresses


def start(stack, nodes, limits):
    """Starts this many daemons and waits until all are connected."""
    directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="spillgate-bench-"))
    secret = f"{directory}/cluster.secret"
    with open(secret, "w", encoding="ascii") as file:
        file.write(run([PROGRAMS / "spillgate", "secret"]))
    __import__("os").chmod(secret, 0o600)
    addresses = free_addresses(nodes)
    daemons = []
    for i, address in enumerate(addresses):
        cluster = (
            f'[cluster]\nlisten = "{address}"\nseeds = {json.dumps(addresses[:3])}\nsecret_file = "{secret}"\n'
        )
        daemons.append(stack.enter_context(Daemon(limits, f"n{i}", cluster, core=None, directory=directory)))
    deadline = time.monotonic() + 60
    while not all(d.members() == nodes for d in daemons):
        if time.monotonic() > deadline:
            raise SystemExit(f"{nodes} daemons do not meet")
        time.sleep(0.1)
    return daemons


def command(key):
    return f"*3\r\n$15\r\nSPILLGATE.CHECK\r\n$3\r\napi\r\n${len(key)}\r\n{key}\r\n".encode()


class Asker:
    """Sends requests over the Redis protocol, and ignores the answers."""

    def __init__(self, daemons):
        self.streams = [socket.create_connection(("127.0.0.1", d.resp)) for d in daemons]
        self.selector = selectors.DefaultSelector()
        for stream in self.streams:
            stream.setblocking(False)
            self.selector.register(stream, selectors.EVENT_READ)
        # the next call continues here
        self.step = 0

    def send(self, place, data):
        view = memoryview(data)
        while view:
            try:
                view = view[self.streams[place].send(view):]
            except BlockingIOError:
                self.listen(0.01)

    def listen(self, seconds):
        for ready, _ in self.selector.select(seconds):
            with contextlib.suppress(BlockingIOError):
                ready.fileobj.recv(1 << 20)

    def active(self, keys, seconds):
        """Requests each key once a second, each time at another daemon. Returns how long that took, in seconds."""
        # The interval is no multiple of the daemons' own. Otherwise all requests would come at the same time between
        # two of their messages.
        slices = 97
        commands = [command(f"active:{k:08d}") for k in range(keys)]
        begun = time.monotonic()
        first = self.step
        self.step += int(seconds * slices)
        for step in range(first, self.step):
            mine = commands[step % slices::slices]
            n = len(self.streams)
            for place in range(n):
                data = b"".join(mine[(place + step // slices) % n::n])
                if data:
                    self.send(place, data)
            until = begun + (step - first + 1) / slices
            while (left := until - time.monotonic()) > 0:
                self.listen(left)
            self.listen(0)
        return time.monotonic() - begun

    def once(self, keys):
        """Requests every key once at the first daemon, as fast as possible, and waits until all are answered."""
        for begin in range(0, len(keys), 500):
            self.send(0, b"".join(map(command, keys[begin:begin + 500])))
            self.listen(0)
        stream = self.streams[0]
        stream.setblocking(True)
        stream.settimeout(60)
        stream.sendall(b"ECHO the-end\r\n")
        tail = b""
        while b"the-end" not in tail:
            tail = tail[-16:] + stream.recv(1 << 20)
        stream.setblocking(False)

    def close(self):
        for stream in self.streams:
            stream.close()


def used(daemons):
    sums = [(d.cpu(), d.metric("spillgate_gossip_bytes_total"), d.metric("spillgate_gossip_frames_total")) for d in daemons]
    return [sum(column) / len(daemons) for column in zip(*sums)]


def under(daemons, keys, seconds, rounds=1):
    """The CPU seconds, bytes and frames per node and second with this many active keys, as medians of the rounds."""
    asker = Asker(daemons)
    # first requests each key at every daemon, because the first message about a key is not part of its running costs
    asker.active(keys, 1 + len(daemons))
    seen = []
    for _ in range(rounds):
        before, passed = used(daemons), asker.active(keys, seconds)
        seen.append([(b - a) / passed for a, b in zip(before, used(daemons))])
    asker.close()
    return [median(column) for column in zip(*seen)]


def quantile(daemons, part):
    """The seconds within which all peers confirmed this part of the grants. Like Prometheus, it assumes that the values
    in a bucket of the histogram are spread evenly."""
    steps = {}
    for daemon in daemons:
        for line in daemon.get("/metrics").splitlines():
            if line.startswith("spillgate_gossip_convergence_seconds_bucket"):
                edge = float(line.split('le="')[1].split('"')[0])
                steps[edge] = steps.get(edge, 0) + float(line.rsplit(" ", 1)[1])
    total = max(steps.values(), default=0)
    below, seen = 0.0, 0.0
    for edge, count in sorted(steps.items()):
        if total and count >= total * part:
            return below if edge == float("inf") else below + (edge - below) * (total * part - seen) / (count - seen)
        below, seen = edge, count
    return float("nan")


def simulated(nodes, keys):
    """The frames and bytes per node and second, sent and received, in a simulated cluster that is too large for one
    machine. Each key gets one request a second."""
    def traffic(seconds):
        scenario = (
            f'duration = "{seconds}s"\n[nodes]\ncount = {nodes}\n[[limit]]\nrate = "1000/s"\nburst = 1000\n'
            f'[[workload]]\nrate = "{keys}/s"\nkey = "active:"\nkeys = {keys}\n'
        )
        with tempfile.TemporaryDirectory(prefix="spillgate-bench-") as directory:
            file = f"{directory}/mesh.toml"
            with open(file, "w", encoding="ascii") as out:
                out.write(scenario)
            run([PROGRAMS / "spillgate", "simulate", file, "--strategy", "bounded", "--out", directory])
            with open(f"{directory}/results.json", encoding="utf-8") as results:
                measures = json.load(results)[0]["measures"]
        return [measures["traffic"][of] for of in ("count", "sum")]

    # uses the difference of two durations: every run starts with unknown keys and ends without requests
    begin, end = 5, 10
    return [2 * (more - less) / (end - begin) / nodes for less, more in zip(traffic(begin), traffic(end))]


def datagrams(how, processes, seconds):
    """The part of a core that each process uses if the processes only send each other a datagram every 10 ms: with
    plain sockets if `how` is "bare", otherwise over the cluster's links with that secret."""
    addresses = free_addresses(processes)
    with contextlib.ExitStack() as stack:
        # each process starts at its own time within the 10 ms, as daemons do
        mesh = [
            stack.enter_context(Server([PROGRAMS / "examples/datagrams", how, *addresses[i:], *addresses[:i]], lambda: True, core=None))
            for i in range(processes)
        ]
        # a process that has not reached all others by then gives up
        time.sleep(6)
        before, begun = sum(s.cpu() for s in mesh), time.monotonic()
        time.sleep(seconds)
        used_each = (sum(s.cpu() for s in mesh) - before) / (time.monotonic() - begun) / processes
        if any(s.process.poll() is not None for s in mesh):
            raise SystemExit("not all that send datagrams have begun")
    return used_each


def gossip(rows, rounds, seconds):
    turns = min(rounds, 5)
    for nodes in (3, 10):
        for keys in (100, 1_000, 10_000, 100_000):
            with contextlib.ExitStack() as stack:
                cpu, sent, frames = under(start(stack, nodes, ACTIVE), keys, seconds, turns)
            with contextlib.ExitStack() as stack:
                alone = under([stack.enter_context(Daemon(ACTIVE, core=None))], keys // nodes, seconds, turns)[0]
            most = 5.0 if (nodes, keys) == (10, 10_000) else None
            name = f"gossip, {nodes} nodes, {keys:,} keys active: part of a core a node beyond its checks, %"
            rows.add(name, (cpu - alone) * 100, most=most)
            rows.note(f"{nodes} nodes, {keys} keys: {sent / 1000:.0f} kB and {frames:.0f} frames a node and second, both ways")
        name = f"{nodes} processes that only send each other a datagram every 10 ms: part of a core each, %"
        rows.add(name, datagrams("bare", nodes, seconds * turns) * 100)
        name = f"the same over the cluster's QUIC links, {nodes} processes"
        rows.add(name, datagrams(run([PROGRAMS / "spillgate", "secret"]).strip(), nodes, seconds * turns) * 100)
    for nodes in (10, 50, 100):
        for keys in (100, 1_000):
            frames, sent = simulated(nodes, keys)
            rows.add(f"gossip, {nodes} simulated nodes, {keys:,} keys active: kB a node and second, both ways", sent / 1000)
            rows.note(f"{nodes} simulated nodes, {keys} keys: {frames:.0f} frames a node and second, both ways")
    with contextlib.ExitStack() as stack:
        daemons = start(stack, 3, ACTIVE)
        under(daemons, 100, 10 * seconds)
        rows.add("time until all of 3 nodes have confirmed what one has told them, p99, ms", quantile(daemons, 0.99) * 1000, most=100)
    with contextlib.ExitStack() as stack:
        daemons = start(stack, 3, ACTIVE)
        target = f"127.0.0.1:{daemons[0].http}"
        ratios = []
        for _ in range(rounds):
            _, quiet = load(target, "/v1/check", own_body, seconds, connections=2)
            asker = Asker(daemons)
            from threading import Thread
            asking = Thread(target=asker.active, args=(10_000, seconds + 1))
            asking.start()
            _, busy = load(target, "/v1/check", own_body, seconds, connections=2)
            asking.join()
            asker.close()
            ratios.append(busy[2] / quiet[2])
        rows.add("p99.9 of checks while 10,000 keys are gossiped among 3 nodes, of that without gossip", median(ratios), most=2.0)


def settled(measure):
    """The result once it has stopped falling. Messages about many keys take a while and use memory for some seconds."""
    seen = [measure()]
    while len(seen) < 90 and (len(seen) < 20 or seen[-1] < seen[-8] * 0.99):
        time.sleep(1)
        seen.append(measure())
    return seen[-1]


def memory(rows, _rounds, _seconds):
    # so many keys that the few megabytes of buffers don't matter
    for nodes, count in ((1, 400_000), (3, 200_000), (10, 200_000)):
        with contextlib.ExitStack() as stack:
            if nodes == 1:
                daemons = [stack.enter_context(Daemon(IDLE, core=None))]
            else:
                daemons = start(stack, nodes, IDLE)
            asker = Asker(daemons)
            # tables, connections and buffers exist after the first keys
            asker.once([f"warm:{i:011d}" for i in range(2000)])
            time.sleep(8)
            before = [d.resident() for d in daemons]
            keys = [f"memory:{i:09d}" for i in range(count)]
            asker.once(keys)
            grown = lambda: max(d.resident() - b for d, b in zip(daemons, before)) / count - len(keys[0])
            flight = grown()
            idle = settled(grown)
            asker.close()
        plural = "replica" if nodes == 1 else "replicas"
        rows.add(f"memory, bytes a key beyond its text, just asked for, {nodes} {plural}", flight, most=400 if nodes == 10 else None)
        rows.add(f"the same, idle but not full, {nodes} {plural}", idle, most=150)
