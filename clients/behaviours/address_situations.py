"""The situation of the manual's table that concerns a key by address. The test stands for a proxy."""

from situations import BY_ADDRESS, ask_node, best_of, is_denied, node, situation

# the lower halves of addresses, which differ in their first and their last bits
HOSTS = (":1", ":2", "8000:0:0:1", "ffff:ffff:ffff:ffff", "1:2:3:4")
ONE_LIMIT = "one limit for all of them"


def denials(app, addresses):
    return [is_denied(app.get(headers={"x-forwarded-for": address})) for address in addresses]


def use_network(app, number):
    network = f"2001:db8:{number}:7"
    found = denials(app, [f"{network}:{host}" for host in HOSTS])
    if not any(found):
        own = denials(app, [f"{network}::9"] * 3)
        return "a limit for each address" if own == [False, False, True] else f"one address is denied: {own}"
    if found != [False, False, True, True, True]:
        return f"denied: {found}"

    # Express counts a /56. IPv4 addresses that are mapped all lie in one /64.
    others = [f"2001:db8:{number}:100::1", *(f"::ffff:192.0.{number}.{host}" for host in (1, 2, 3))]
    if any(denials(app, others)):
        return "other clients share a limit"

    keys = [row["key"] for row in ask_node(app, "GET", "/v1/top")["keys"]]
    is_spelled_right = app.integration.group == "stores" or f"{network}::/64" in keys
    return ONE_LIMIT if is_spelled_right else f"counted as one of {keys}"


@situation("A client uses many addresses of one IPv6 /64, and you count by address.", BY_ADDRESS)
def ipv6_network(app):
    with node(app):
        return best_of(3, lambda number: use_network(app, number), ONE_LIMIT)
