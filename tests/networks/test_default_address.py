"""The commands on a machine where nothing listens at the default address."""

import subprocess
from contextlib import ExitStack
from unittest import TestCase

from machines import PROGRAM, Machine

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
