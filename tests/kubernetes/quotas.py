"""Three keys of a strict quota that no fault may change: one used up, one partly used, one unused."""

import secrets
from functools import partial

from basics import hold, wait_for
from release import QUOTA, Api, Release

PART = 300


class Quotas:
    def __init__(self, release: Release) -> None:
        self.release = release
        self.used_up, self.partly_used, self.unused = (secrets.token_hex(8) for _ in range(3))
        apis = release.apis("api")
        hold(exhaust(apis, self.used_up) == QUOTA, "a new key does not have its quota")
        for api in apis:
            wait_for("a part is used", partial(take, api, self.partly_used, PART // len(apis)))
        for key, left in ((self.used_up, 0), (self.partly_used, QUOTA - PART)):
            wait_for("all pods have the counts", partial(all_see, apis, key, left))

    def verify(self, apis: list[Api] | None = None) -> None:
        apis = apis or self.release.apis("api")
        found = [exhaust(apis, key) for key in (self.used_up, self.partly_used, self.unused)]
        hold(found == [0, QUOTA - PART, QUOTA], f"of a used-up, a partly used and an unused quota, {found} were left")


def take(api: Api, key: str, cost: int) -> bool:
    return bool(api.json("/v1/check", {"limit": "quota", "key": key, "cost": cost, "wait_ms": 2000})["allowed"])


def all_see(apis: list[Api], key: str, left: int) -> bool:
    return all(api.json("/v1/check", {"limit": "quota", "key": key, "cost": 0})["remaining"] == left for api in apis)


def exhaust(apis: list[Api], key: str) -> int:
    """Takes tokens at each pod until it says that the quota is used up. Returns how many all pods have granted."""
    granted = 0

    def is_used_up(api: Api) -> bool:
        nonlocal granted
        for cost in (100, 1):
            body = {"limit": "quota", "key": key, "cost": cost}
            while (decision := api.json("/v1/check", body))["allowed"] and granted < 10 * QUOTA:
                granted += cost
        return bool(decision["reason"] == "over_limit")

    wait_for("the quota is used up", lambda: all(map(is_used_up, apis)))
    return granted
