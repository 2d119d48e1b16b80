package io.github.spillgate;

import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** A key under a limit. It is immutable. The key may be any text, and null counts as the empty one. */
public final class Request {
    private final String key;
    private final Map<String, Object> members;

    private Request(String key, Map<String, Object> members) {
        this.key = key;
        this.members = members;
    }

    /** A key under a limit in the node's configuration. */
    public static Request of(String limit, String key) {
        return new Request(key, Map.of("limit", limit));
    }

    public static Request of(Definition limit, String key) {
        return new Request(key, Map.of("limit", limit.members));
    }

    /** The default is 1. A check with a cost of 0 only reports what is left. */
    public Request withCost(long cost) {
        return with("cost", cost);
    }

    public Request withPlan(String plan) {
        return with("plan", plan);
    }

    /** One of the priorities in the limit's reserve. It only affects checks. */
    public Request withPriority(String priority) {
        return with("priority", priority);
    }

    private Request with(String name, Object value) {
        var changed = new HashMap<>(members);
        changed.compute(name, (same, old) -> value);
        return new Request(key, changed);
    }

    Map<String, Object> body(Keys keys, String... omitted) {
        var body = new HashMap<>(members);
        body.put("key", keys.valid(key));
        List.of(omitted).forEach(body::remove);
        return body;
    }
}
