"""Nodes with default addresses find each other in the networks of clouds."""

from contextlib import ExitStack
from unittest import TestCase

from machines import LAST_RELEASE, PROGRAM, Machine, assert_share_one_limit, network, shell, until

VIRTUAL = "10.0.0.100"


def advertised(machines: list[Machine]) -> list[str]:
    return [machine.members()[0]["address"].removesuffix(":8471") for machine in machines]


class Discovery(TestCase):
    def setUp(self) -> None:
        self.cleanup = self.enterContext(ExitStack())
        self.network = network()

    def machines(self, count: int, *addresses: str) -> list[Machine]:
        """`N` in an address stands for the machine's number, from 1."""
        machines = [Machine(self.cleanup) for _ in range(count)]
        for number, machine in enumerate(machines, 1):
            machine.connect(self.network, *(address.replace("N", str(number)) for address in addresses))
        return machines

    def add_default_routes(self, machines: list[Machine]) -> None:
        """Gives each machine a second network, in which it reaches none of the others."""
        for number, machine in enumerate(machines, 1):
            machine.connect(network(), f"198.51.100.{number}/24")
            machine.shell("ip route add default via 198.51.100.254")

    def add_virtual_address(self, rules: str) -> None:
        [balancer] = self.machines(1, f"{VIRTUAL}/24")
        balancer.shell(f"""
            echo 1 >/proc/sys/net/ipv4/ip_forward
            nft 'table ip service {{
                chain before {{ type nat hook prerouting priority dstnat; {rules}; }}
                chain after {{ type nat hook postrouting priority srcnat; snat to {VIRTUAL} random; }}
            }}'""")

    def test_seeds_in_ipv6_work_beside_a_default_route_in_ipv4(self) -> None:
        machines = self.machines(3, "fdaa::N/64")
        self.add_default_routes(machines)
        for machine in machines:
            machine.serve(["app.internal:8471"], hosts="fdaa::1 app.internal\nfdaa::2 app.internal\n")

        assert_share_one_limit(machines)
        self.assertEqual(advertised(machines), ["[fdaa::1]", "[fdaa::2]", "[fdaa::3]"])

    def test_a_node_without_seeds_and_ipv4_advertises_its_address_in_ipv6(self) -> None:
        machines = self.machines(2, "fdaa::N/64")
        machines[0].serve([])
        machines[1].serve(["[fdaa::1]:8471"])

        assert_share_one_limit(machines)
        self.assertEqual(advertised(machines), ["[fdaa::1]", "[fdaa::2]"])

    def test_a_listen_address_that_cannot_reach_the_seed_is_named(self) -> None:
        cases = [("0.0.0.0", "[fdaa::9]"), ("[fdaa::2]", "10.0.0.9"), ("127.0.0.1", "10.0.0.9")]
        for machine, (listen, seed) in zip(self.machines(3, "10.0.0.N/24", "fdaa::N/64"), cases, strict=True):
            machine.serve([f"{seed}:8471"], settings=f"listen = '{listen}:8471'")
            self.assert_reported(machine, f"can't send from there to {seed}:8471: leave out `listen`")

    def assert_reported(self, machine: Machine, text: str) -> None:
        until(f"the log and doctor say {text!r}", lambda: text in machine.log() and text in machine.doctor())

    def test_seeds_by_name_choose_the_network_and_prefer_ipv4_for_the_last_release(self) -> None:
        machines = self.machines(3, "10.0.0.N/24", "fdaa::N/64")
        self.add_default_routes(machines[:2])
        machines[2].shell("ip route add default via 10.0.0.254")
        for own, program in enumerate([PROGRAM, PROGRAM, LAST_RELEASE], 1):
            hosts = [f"127.0.1.1 h{n}\n" if n == own else f"fdaa::{n} h{n}\n10.0.0.{n} h{n}\n" for n in (1, 2, 3)]
            machines[own - 1].serve(["h1:8471", "h2:8471", "h3:8471"], hosts="".join(hosts), program=program)

        assert_share_one_limit(machines)
        self.assertEqual(advertised(machines), ["10.0.0.1", "10.0.0.2", "10.0.0.3"])

    def test_nodes_without_ipv6_join_the_last_release(self) -> None:
        machines = self.machines(3, "10.0.0.N/24")
        machines[1].shell("echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6")
        library = machines[2].folder / "no_ipv6.so"
        shell(f"cc -shared -fPIC -o {library} no_ipv6.c")

        programs = [LAST_RELEASE, PROGRAM, f"env LD_PRELOAD={library} {PROGRAM}"]
        for machine, program in zip(machines, programs, strict=True):
            machine.serve(["10.0.0.1:8471"], program=program)
        assert_share_one_limit(machines)
        self.assertIn("0.0.0.0:8471", machines[2].log())

    def assert_meet_through_virtual_address(self, first_targets: list[int]) -> None:
        """The flow from each node's own port goes to its first target. All other flows go to random nodes."""
        count = len(first_targets)
        first = ", ".join(f"10.0.0.{n} : 10.0.0.{target}" for n, target in enumerate(first_targets, 1))
        others = ", ".join(f"{n} : 10.0.0.{n + 1}" for n in range(count))
        self.add_virtual_address(
            f"udp sport 8471 dnat to ip saddr map {{ {first} }}; dnat to numgen random mod {count} map {{ {others} }}"
        )

        machines = self.machines(count, "10.0.0.N/24")
        for machine in machines:
            machine.serve([f"{VIRTUAL}:8471"])
        assert_share_one_limit(machines)
        until("doctor accepts the seed", lambda: "the seed" not in machines[-1].doctor())

    def test_nodes_meet_although_a_virtual_seed_leads_each_to_itself(self) -> None:
        self.assert_meet_through_virtual_address([1, 2, 3])

    def test_nodes_meet_although_a_virtual_seed_forms_pairs(self) -> None:
        self.assert_meet_through_virtual_address([2, 1, 4, 3])

    def test_a_node_joins_although_a_virtual_seed_leads_it_to_a_node_that_is_gone(self) -> None:
        self.assert_meet_through_virtual_address([9, 9])

    def test_a_virtual_seed_that_each_machine_has_is_not_advertised(self) -> None:
        machines = self.machines(2, "10.0.0.N/24")
        for machine in machines:
            machine.shell("""
                ip route add default via 10.0.0.254
                ip address add 10.96.0.5/32 dev lo
                nft 'table ip service {
                    chain own { type nat hook output priority -100; ip daddr 10.96.0.5 dnat to 10.0.0.1; }
                    chain after { type nat hook postrouting priority srcnat; ct status dnat masquerade random; }
                }'""")
            machine.serve(["service:8471"], hosts="10.96.0.5 service\n")

        assert_share_one_limit(machines)
        self.assertEqual(advertised(machines), ["10.0.0.1", "10.0.0.2"])

    def test_a_sticky_virtual_seed_is_a_finding_even_with_a_peer(self) -> None:
        self.add_virtual_address("dnat to 10.0.0.1")
        machines = self.machines(2, "10.0.0.N/24")
        for machine in machines:
            machine.serve([f"{VIRTUAL}:8471"])

        assert_share_one_limit(machines)
        self.assertIn("is a virtual address", machines[0].doctor())

    def test_only_a_virtual_seed_that_leads_to_no_peer_raises_the_alert(self) -> None:
        self.add_virtual_address("dnat to ip saddr")
        behind, first = self.machines(2, "10.0.0.N/24", "10.0.0.1N/24")
        behind.serve([f"{VIRTUAL}:8471"], settings="join_timeout = '5s'")
        first.serve(["10.0.0.12:8471", "127.0.1.1:8471"])

        until("both begin", lambda: behind.request("/readyz") and first.request("/readyz"))
        self.assertIn("\nspillgate_began_alone 1\n", behind.request("/metrics"))
        self.assertIn("\nspillgate_began_alone 0\n", first.request("/metrics"))
        self.assert_reported(behind, "name the nodes' own addresses")
