"""The commands when they go to the default address, although the variables of the clients name another one."""

import subprocess
from contextlib import ExitStack
from unittest import TestCase

from machines import PROGRAM, Machine, until

ADDRESS = "http://:a-secret@127.0.0.1:9000"


class DefaultAddress(TestCase):
    def error(self, command: str, variables: dict[str, str]) -> str:
        machine = Machine(self.enterContext(ExitStack()))
        settings = [f"{name}={value}" for name, value in variables.items()]
        words = [*machine.inside, "env", "--ignore-environment", *settings, PROGRAM, *command.split()]

        done = subprocess.run(words, capture_output=True, text=True)
        text = " ".join((done.stdout + done.stderr).split())
        self.assertIn("cannot connect", text)
        return text

    def test_the_error_says_that_the_commands_ignore_the_variables_of_the_clients(self) -> None:
        for command in ("status", "check api ann", "doctor", "run api ann -- true"):
            for name in ("SPILLGATE_URL", "SPILLGATE_URLS"):
                with self.subTest(command=command, variable=name):
                    error = self.error(command, {name: ADDRESS})
                    self.assertIn(f"{name} is set, but the commands ignore it: set SPILLGATE_ADDR", error)
                    self.assertNotIn("a-secret", error)

    def test_the_error_names_no_variable_that_is_not_its_cause(self) -> None:
        self.assertNotIn("SPILLGATE_", self.error("status", {"SPILLGATE_URL": ""}))
        self.assertNotIn("SPILLGATE_", self.error("status --addr 127.0.0.1:9000", {"SPILLGATE_URL": ADDRESS}))

    def test_a_change_at_the_default_address_names_that_address_and_the_variable(self) -> None:
        machine = Machine(self.enterContext(ExitStack()))
        machine.serve([], settings="listen = '127.0.0.1:8471'\njoin_timeout = '1s'")
        until("the node is ready", lambda: machine.request("/readyz"))

        def warnings(command: str, url: str = ADDRESS) -> str:
            words = [*machine.inside, "env", "--ignore-environment", f"SPILLGATE_URL={url}", PROGRAM, *command.split()]
            return subprocess.run(words, capture_output=True, text=True, check=True).stderr

        changes = ["limit off api", "limit on api", "limit set api 5/s", "limit delete api", "key set api k --rate 1/s"]
        changes += ["key delete api k", "ban set api k --for 1m", "ban delete api k", "reset api k"]
        for command in changes:
            with self.subTest(command=command):
                text = warnings(command)
                self.assertIn("warning: this went to the node at the default address, http://127.0.0.1:8470,", text)
                self.assertIn("because the commands ignore SPILLGATE_URL;", text)
                self.assertNotIn("a-secret", text)

        self.assertEqual(warnings("limit list"), "")
        self.assertEqual(warnings("limit on api --addr http://127.0.0.1:8470"), "")
        self.assertEqual(warnings("limit on api", "http://localhost:8470"), "")
