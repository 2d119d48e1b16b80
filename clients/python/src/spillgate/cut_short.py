"""Continues a request whose node has stopped while it waited. That node marks its denials with `"taken":false`."""

import json
from typing import Any

from .calls import Call, shortened
from .response import Response


def rest(call: Call, response: Response, waited: float) -> Call | None:
    """Return what is left of a call after `waited` seconds, if its response has the mark and some time is left."""
    if response.status != 200 or b'"taken":false' not in response.content or call.content is None:
        return None

    asked = call.content
    checks = asked.get("checks", [asked])
    if "checks" in asked and asked["mode"] != "all":
        checks = [check for check, result in zip(checks, _results(response), strict=False) if _is_marked(result)]
        # The nodes know the checks of an idempotency key by their positions, so such a batch moves only as a whole.
        if "idempotency_key" in asked and len(checks) < len(asked["checks"]):
            return None

    checks = [shortened(check, waited) for check in checks]
    if not any(check["wait_ms"] for check in checks):
        return None

    content = {**asked, "checks": checks} if "checks" in asked else checks[0]
    # A call without a wait would share its connection.
    return call._replace(content=content, wait=max(call.wait - waited, 0.001), avoided=response.node)


def merged(earlier: Response, later: Response) -> Response:
    """Return the response to the whole call, from the `earlier` one and that to its `rest`."""
    results, others = _results(earlier), _results(later)
    if len(results) == len(others):
        return later

    results = [others.pop(0) if others and _is_marked(result) else result for result in results]
    content = {"allowed": all(result["allowed"] for result in results), "results": results}
    return later._replace(content=json.dumps(content, separators=(",", ":")).encode())


def _results(response: Response) -> list[dict[str, Any]]:
    """Return the decisions of a batch, and none for any other response."""
    try:
        return list(json.loads(response.content)["results"])
    except (ValueError, LookupError, TypeError):
        return []


def _is_marked(decision: dict[str, Any]) -> bool:
    return decision.get("taken") is False
