package io.github.spillgate;

import java.util.HashMap;
import java.util.Map;

/** A limit that the node's configuration need not have. It is immutable. The settings mean the same as there. */
public final class Definition {
    final Map<String, Object> members;

    private Definition(Map<String, Object> members) {
        this.members = members;
    }

    /** A limit with a rate like "10/s". */
    public static Definition of(String name, String rate) {
        return new Definition(Map.of("name", name, "rate", rate));
    }

    public Definition withBurst(long burst) {
        return with("burst", burst);
    }

    public Definition withAlgorithm(String algorithm) {
        return with("algorithm", algorithm);
    }

    public Definition withAccuracy(String accuracy) {
        return with("accuracy", accuracy);
    }

    public Definition withMaxOvershoot(double maxOvershoot) {
        return with("max_overshoot", maxOvershoot);
    }

    public Definition withTimezone(String timezone) {
        return with("timezone", timezone);
    }

    public Definition withStarts(String starts) {
        return with("starts", starts);
    }

    /** Bans a key after a number of denials, for a time like "15m". */
    public Definition withBan(long denials, String time) {
        return with("ban", Map.of("after", denials, "for", time));
    }

    private Definition with(String name, Object value) {
        var changed = new HashMap<>(members);
        changed.put(name, value);
        return new Definition(changed);
    }
}
