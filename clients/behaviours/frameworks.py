"""The tests that Rack::Attack and Laravel share. Three applications ask one node each."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from urllib.parse import quote

from application import Application, Integration
from far_nodes import cluster
from servers import TOKEN, daemon, free_port, request, stop, until
from test_packages import ODD_KEYS, node

PASSWORD = {"x-password": "right"}
PLAN = {"x-plan": "gold"}


def get(app, path, key="someone", headers=None):
    return request(app.ports["8080"], f"{path}?key={quote(key, safe='')}", headers={"accept": "*/*", **(headers or {})})


def statuses(app, path, times, key="someone", headers=None):
    return [get(app, path, key, headers).status for _ in range(times)]


class Framework:
    """The tests for both frameworks."""

    integration: Integration
    # edits that leave the framework with its own store
    without_spillgate: dict
    # the name that spillgate has for the limit of /conditional
    limit: str

    @classmethod
    def setUpClass(cls):
        stack = cls.enterClassContext(ExitStack())
        cls.own = Application(cls.integration, stack, edits=cls.without_spillgate)
        cls.apps = [Application(cls.integration, stack, "long timeout") for _ in range(3)]
        # the tests start this one's node
        cls.single = Application(cls.integration, stack, "long timeout", "token")

        nodes = {f"node-{number}": app.daemon_ports for number, app in enumerate(cls.apps)}
        udp_ports = [free_port() for _ in nodes]
        addresses = [f"127.0.0.1:{port}" for port in udp_ports]
        stack.enter_context(cluster(cls.own.directory, "", nodes, udp_ports, addresses))

    def assert_as_with_own_store(self, path, key, expected, headers=None):
        """Sends a request for each expected status, with spillgate and without, and compares the responses."""
        for status in expected:
            own, ours = (get(app, path, key, headers) for app in (self.own, self.apps[0]))
            self.assertEqual((own.status, ours.status), (status, status), ours.body)
            self.assertEqual(ours.body, own.body)
            self.assertEqual(set(ours.headers), set(own.headers))

            for name in ("content-type", "x-ratelimit-limit", "x-ratelimit-remaining"):
                self.assertEqual(ours.headers[name], own.headers[name], name)
            for name in ("retry-after", "x-ratelimit-reset"):
                self.assertAlmostEqual(int(ours.headers[name] or 0), int(own.headers[name] or 0), delta=10, msg=name)

    def assert_at_all_nodes(self, path, key, status):
        self.assertEqual([get(app, path, key).status for app in self.apps], [status] * 3)

    def test_a_conditional_throttle_skips_other_requests(self):
        self.assert_as_with_own_store("/", "ann", [200] * 6)
        self.assert_as_with_own_store("/conditional", "ann", [200, 200, 200, 429, 429])
        self.assert_as_with_own_store("/conditional", "bob", [200])

        self.assert_at_all_nodes("/conditional", "ann", 429)
        self.assert_at_all_nodes("/", "ann", 200)

    def test_a_named_limiter_keeps_its_computed_limit_and_its_response(self):
        self.assert_as_with_own_store("/named", "free", [200, 200, 418, 418])
        self.assert_as_with_own_store("/named", "gold", [200] * 4 + [418], PLAN)
        self.assert_at_all_nodes("/named", "free", 418)

    def test_a_key_keeps_its_count_when_its_limit_changes(self):
        self.assert_as_with_own_store("/named", "upgrade", [200, 200])
        self.assert_as_with_own_store("/named", "upgrade", [200, 200, 418], PLAN)

    def test_a_changed_limit_counts_at_all_nodes(self):
        plans = [None, None, PLAN, PLAN, PLAN]
        for user in (f"roamer{n}" for n in range(5)):
            seen = [get(self.apps[n % 3], "/named", user, plan).status for n, plan in enumerate(plans)]
            self.assertEqual(seen, [200] * 4 + [418])

    def test_a_login_resets_the_count(self):
        self.assert_as_with_own_store("/login", "zoë:1", [401, 401])
        self.assert_as_with_own_store("/login", "zoë:1", [200], PASSWORD)
        self.assert_as_with_own_store("/login", "zoë:1", [401, 401, 401, 429])
        self.assert_as_with_own_store("/login", "zoë:1", [429], PASSWORD)
        self.assert_at_all_nodes("/login", "zoë:1", 429)

    def test_a_reset_reaches_another_node(self):
        first, second, _ = self.apps
        self.assertEqual(statuses(first, "/named", 5, "far", PLAN), [200] * 4 + [418])

        get(second, "/forgive", "far")
        until("the reset arrives", lambda: get(first, "/named", "far", PLAN).status == 200)
        self.assertEqual(statuses(first, "/named", 4, "far", PLAN), [200] * 3 + [418])

    def test_other_counts_still_work_in_the_store(self):
        for _ in range(2):
            self.assert_as_with_own_store("/probe", "eve", [200, 200, 403])
            self.assert_as_with_own_store("/forgive", "eve", [200])

    def test_a_limit_of_zero_keeps_its_meaning(self):
        self.assertEqual(statuses(self.apps[0], "/zero", 3), statuses(self.own, "/zero", 3))

    def test_a_window_ends(self):
        until("a denial", lambda: get(self.apps[0], "/brief").status == 429)
        until("the next window", lambda: get(self.apps[0], "/brief").status == 200)

    def test_concurrent_requests_at_all_nodes_get_exactly_the_limit(self):
        with ThreadPoolExecutor(9) as threads:
            found = Counter(threads.map(lambda app: get(app, "/flood").status, self.apps * 30))
        self.assertEqual(found, {200: 20, 429: 70})

    def test_odd_keys_count_as_in_the_store(self):
        for key in ODD_KEYS:
            with self.subTest(key=key[:20], length=len(key)):
                found = statuses(self.apps[0], "/conditional", 4, key)
                self.assertEqual(found, statuses(self.own, "/conditional", 4, key))
                self.assertEqual(found[-1], 429)

    def test_requests_and_resets_pass_while_the_node_is_dead(self):
        for _ in range(2):
            with node(self.single, path="/conditional"):
                self.assertEqual(statuses(self.single, "/login", 4), [401, 401, 401, 429])

            with self.single.logging("spillgate is unavailable"):
                self.assertEqual(statuses(self.single, "/login", 4, headers=PASSWORD), [200] * 4)

    def test_a_drained_node_still_counts(self):
        with node(self.single, path="/conditional"):
            request(self.single.daemon_ports["http"], "/v1/drain", "POST")
            self.assertEqual(statuses(self.single, "/conditional", 4), [200, 200, 200, 429])

    def test_a_node_that_hangs_can_mean_a_denial(self):
        app = Application(self.integration, self.enterContext(ExitStack()), "deny")
        with daemon(app.daemon_ports) as process, app.logging("spillgate is unavailable"):
            stop(process)
            self.assertEqual((get(app, "/conditional").status, get(app, "/").status), (429, 200))

    def test_a_wrong_access_token_fails_the_request(self):
        with daemon(self.single.daemon_ports, token=f"not-{TOKEN}"), self.single.logging("spillgate rejected"):
            self.assertEqual(get(self.single, "/conditional").status, 500)

    def test_an_operator_can_switch_the_limit_off(self):
        with daemon(self.single.daemon_ports, token=TOKEN):
            self.assertEqual(statuses(self.single, "/conditional", 4), [200, 200, 200, 429])

            request(self.single.daemon_ports["http"], f"/v1/limits/{self.limit}/off", "PUT", "{}")
            self.assertEqual(statuses(self.single, "/conditional", 4), [200] * 4)
