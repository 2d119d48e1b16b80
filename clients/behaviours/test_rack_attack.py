"""Tests Rack::Attack with the gem in Rails, beside an application that has Rack::Attack's own store."""

import hashlib
import json
import time
import unittest

import in_ruby
from application import APPS, Integration, read
from frameworks import Framework, get, statuses
from servers import TOKEN, daemon, request, until

PERIOD = 3_153_600_000
RAILS = Integration(
    "Rack::Attack",
    "frameworks",
    [["puma", "--environment", "production", "--bind", "tcp://127.0.0.1:8080", "rails.ru"]],
    read(f"{APPS}/rails.ru", f"{APPS}/shared.rb"),
    environment=in_ruby.GEMS,
)


class RackAttack(Framework, unittest.TestCase):
    integration = RAILS
    without_spillgate = {'require "spillgate/rack_attack"': ""}
    limit = f"rack::attack:conditional:{PERIOD}"

    def test_a_period_that_counts_down_still_limits(self):
        self.assert_as_with_own_store("/countdown", "ann", [200, 200, 200, 429])

        second = int(time.time())
        until("the period has changed", lambda: int(time.time()) > second)
        self.assertEqual(get(self.apps[0], "/countdown", "ann").status, 429)

    def test_the_counts_of_the_copied_file_stay(self):
        login = f"rack::attack:logins:by/email:{PERIOD}"
        names = {
            "/conditional": self.limit,
            "/named": f"rack::attack:named:{PERIOD}",
            "/login": f"{login.replace('/', '_')}:{hashlib.sha256(login.encode()).hexdigest()[:16]}",
        }

        with daemon(self.single.daemon_ports, token=TOKEN):
            for name in names.values():
                limit = {"name": name, "rate": f"3/{PERIOD}s", "algorithm": "fixed-window", "accuracy": "strict"}
                body = json.dumps({"limit": limit, "key": "someone", "cost": 3})
                request(self.single.daemon_ports["http"], "/v1/count", "POST", body)

            self.assertEqual([get(self.single, path).status for path in names], [429, 418, 429])

    def test_each_throttle_has_its_accuracy(self):
        with daemon(self.single.daemon_ports, token=TOKEN):
            for path in ("/conditional", "/flood"):
                statuses(self.single, path, 1)
            listed = json.loads(request(self.single.daemon_ports["http"], "/v1/inline-limits").body)["limits"]

        found = {limit["name"]: limit["accuracy"] for limit in listed}
        self.assertEqual(found, {self.limit: "bounded", f"rack::attack:flood:{PERIOD}": "strict"})
