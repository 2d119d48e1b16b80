package io.github.spillgate;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.Map;

/**
 * A client of the rate limiter spillgate. It is thread-safe. Share one, so that it can reuse its connections.
 * A call that fails throws a {@link SpillgateException}.
 */
public final class Spillgate implements AutoCloseable {
    private final Failover nodes;
    private final Keys keys;
    private final Unavailable policy;
    private final OutageLog log;

    Spillgate(Failover nodes, Keys keys, Unavailable policy, OutageLog log) {
        this.nodes = nodes;
        this.keys = keys;
        this.policy = policy;
        this.log = log;
    }

    public static SpillgateBuilder builder() {
        return new SpillgateBuilder(System.getenv());
    }

    /**
     * Returns the key for a visitor's address: the /64 for IPv6, because one visitor has all of that, and the IPv4
     * address for one that is mapped. Any other text, and null, is returned as it is. No name is looked up.
     */
    public static String addressKey(String address) {
        return address == null ? null : AddressKey.of(address);
    }

    /** Takes the request's cost from its key, if the key has enough tokens. */
    public Decision check(Request request) {
        try {
            Response response = nodes.post("/v1/check", request.body(keys), policy == Unavailable.ALLOW);
            return Decision.from(response.jsonWith("allowed"), response.rateLimitHeaders());
        } catch (UnavailableException outage) {
            return decideByPolicy(outage);
        }
    }

    /** Decides several checks in one call. */
    public Decisions checks(Mode mode, List<Request> requests) {
        var checks = requests.stream().map(request -> request.body(keys)).toList();
        var body = Map.of("mode", mode.name().toLowerCase(Locale.ROOT), "checks", checks);

        try {
            JsonNode json = nodes.post("/v1/checks", body, policy == Unavailable.ALLOW).jsonWith("allowed");
            var results = new ArrayList<Decision>();
            json.path("results").forEach(result -> results.add(Decision.from(result, Map.of())));
            return new Decisions(json.path("allowed").booleanValue(), List.copyOf(results));
        } catch (UnavailableException outage) {
            Decision decision = decideByPolicy(outage);
            return new Decisions(decision.allowed(), Collections.nCopies(requests.size(), decision));
        }
    }

    /** Takes the request's cost from its key, even if that overdraws the key. */
    public Decision charge(Request request) {
        Response response = nodes.post("/v1/charge", request.body(keys, "priority"));
        return Decision.from(response.jsonWith("allowed"), Map.of());
    }

    /** Gives the request's cost back to its key. */
    public Refunded refund(Request request) {
        return Refunded.from(nodes.post("/v1/refund", request.body(keys, "priority")));
    }

    /** Gives the request's key all its tokens back, and lifts its ban. */
    public Refunded reset(Request request) {
        return Refunded.from(nodes.post("/v1/reset", request.body(keys, "cost", "plan", "priority")));
    }

    /** Waits for the calls under way, and ends the client's threads and connections. Later calls fail. */
    @Override
    public void close() {
        nodes.close();
    }

    private Decision decideByPolicy(UnavailableException outage) {
        log.undecided(outage.problems);
        if (policy == Unavailable.FAIL) {
            throw outage;
        }
        return new Decision(policy == Unavailable.ALLOW, 0, 0, null, 0, 0, "unavailable", false, Map.of());
    }
}
