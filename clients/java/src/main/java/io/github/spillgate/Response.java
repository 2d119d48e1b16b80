package io.github.spillgate;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.MissingNode;
import com.fasterxml.jackson.databind.node.TextNode;
import java.io.IOException;
import java.net.http.HttpHeaders;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** What the server at an address has responded. */
record Response(String from, int status, HttpHeaders headers, byte[] body) {
    /** A wrong address can lead to another server. Its status 200 must not be read as a decision. */
    JsonNode jsonWith(String member) {
        JsonNode json = json();
        if (!json.hasNonNull(member)) {
            throw new SpillgateException("the response of " + from + " is not spillgate's: " + excerpt());
        }
        return json;
    }

    Map<String, String> rateLimitHeaders() {
        var found = new HashMap<String, String>();
        for (String name : List.of("RateLimit", "RateLimit-Policy", "Retry-After")) {
            headers.firstValue(name).ifPresent(value -> found.put(name, value));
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
