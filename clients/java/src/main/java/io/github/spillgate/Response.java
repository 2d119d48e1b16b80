package io.github.spillgate;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.MissingNode;
import com.fasterxml.jackson.databind.node.TextNode;
import java.io.IOException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** What the server at an address has responded. */
record Response(String from, int status, Map<String, String> headers, byte[] body) {
    /** A wrong address can lead to another server. Its status 200 must not be read as a decision. */
    JsonNode jsonWith(String member) {
        try {
            JsonNode json = Failover.JSON.readTree(body);
            if (json.hasNonNull(member)) {
                return json;
            }
            throw new IOException("the JSON has no member " + member);
        } catch (IOException error) {
            throw new SpillgateException("the response of " + from + " is not spillgate's: " + excerpt(), error);
        }
    }

    Map<String, String> rateLimitHeaders() {
        var found = new HashMap<String, String>();
        for (String name : List.of("RateLimit", "RateLimit-Policy", "Retry-After")) {
            found.compute(name, (same, none) -> headers.get(name));
        }
        return Map.copyOf(found);
    }

    String problem() {
        JsonNode detail = json().path("detail");
        return "status " + status + ": " + (detail.isTextual() ? detail.textValue() : excerpt());
    }

    boolean mayHaveCounted() {
        JsonNode taken = json().path("taken");
        return !taken.isBoolean() || taken.booleanValue();
    }

    private JsonNode json() {
        try {
            return Failover.JSON.readTree(body);
        } catch (IOException notJson) {
            return MissingNode.getInstance();
        }
    }

    private String excerpt() {
        return new TextNode(new String(body, 0, Math.min(body.length, 200), UTF_8)).toString();
    }
}
