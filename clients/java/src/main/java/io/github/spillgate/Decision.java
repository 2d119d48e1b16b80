package io.github.spillgate;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.Map;

/**
 * The result of a check or a charge. The manual's page on the HTTP API explains its fields.
 *
 * @param retryAfterMs null if the request can never be allowed, or if no node has decided it
 * @param reason why the request was denied, or null. It is "unavailable" if no node has decided it.
 * @param headers RateLimit, RateLimit-Policy and Retry-After, for your own response. Only a single check has them.
 */
public record Decision(boolean allowed, long capacity, long remaining, Long retryAfterMs, long resetAfterMs,
        long delayMs, String reason, boolean dryRun, Map<String, String> headers) {
    static Decision from(JsonNode json, Map<String, String> headers) {
        JsonNode retryAfterMs = json.path("retry_after_ms");
        return new Decision(
                json.path("allowed").booleanValue(),
                json.path("capacity").longValue(),
                json.path("remaining").longValue(),
                retryAfterMs.isNumber() ? retryAfterMs.longValue() : null,
                json.path("reset_after_ms").longValue(),
                json.path("delay_ms").longValue(),
                json.path("reason").textValue(),
                json.path("dry_run").booleanValue(),
                headers);
    }
}
