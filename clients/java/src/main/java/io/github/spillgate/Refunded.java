package io.github.spillgate;

import com.fasterxml.jackson.databind.JsonNode;

/** The result of a refund or a reset. */
public record Refunded(long refunded, long capacity, long remaining) {
    static Refunded from(Response response) {
        JsonNode json = response.jsonWith("refunded");
        return new Refunded(
                json.path("refunded").longValue(),
                json.path("capacity").longValue(),
                json.path("remaining").longValue());
    }
}
