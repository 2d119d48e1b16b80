package io.github.spillgate;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.security.MessageDigest;
import java.util.HexFormat;
import java.util.List;
import org.junit.jupiter.api.Test;

class CallsTest extends Fixture {
    @Test
    void aCheckHasACostAndAPlan() throws Exception {
        Spillgate client = options(started().url).build();
        Request request = api("ann").withPlan("gold").withCost(20);

        Decision granted = client.check(request);
        Decision denied = client.check(request);

        assertEquals(List.of(true, 30L, 10L), List.of(granted.allowed(), granted.capacity(), granted.remaining()));
        assertNull(granted.reason());
        assertEquals(List.of(false, "over_limit"), List.of(denied.allowed(), denied.reason()));
        assertEquals(Long.toString((denied.retryAfterMs() + 999) / 1000), denied.headers().get("Retry-After"));
        assertEquals(List.of(), log);
    }

    @Test
    void aDeniedBatchOfModeAllTakesNothing() throws Exception {
        Daemon node = started();
        Spillgate client = options(node.url).build();
        List<Request> both = List.of(api("ann"), api("bob"));
        allowed(client, "bob", 3);

        assertFalse(client.checks(Mode.ALL, both).allowed());
        assertEquals(0, node.used("ann"));

        List<Decision> results = client.checks(Mode.EACH, both).results();
        assertEquals(List.of(true, false), results.stream().map(Decision::allowed).toList());
    }

    @Test
    void oneRequestServesAllCallsUnderADefinition() throws Exception {
        Spillgate client = options(started().url).build();
        Definition limit = Definition.of("own", "5/365d").withBurst(7).withBan(10, "1h");
        Request request = Request.of(limit.withAccuracy("bounded").withMaxOvershoot(0.1), "ann")
                .withCost(4)
                .withPriority("normal");

        assertEquals(3, client.check(request).remaining());
        assertEquals(-1, client.charge(request).remaining());
        assertEquals(new Refunded(4, 7, 3), client.refund(request));
        assertEquals(7, client.reset(request).remaining());
    }

    @Test
    void aDefinitionCanHaveACalendar() throws Exception {
        Spillgate client = options(started().url).build();
        Definition limit = Definition.of("own", "5/month").withAlgorithm("calendar-window");

        assertEquals(4, client.check(Request.of(limit.withStarts("2024-01-15"), "ann")).remaining());
        assertRejected("Nowhere", () -> client.check(Request.of(limit.withTimezone("Nowhere"), "ann")));
    }

    @Test
    void aHashReplacesKeysAndPrefixesThatTheNodeWouldReject() throws Exception {
        Daemon node = started();
        String longest = "é".repeat(512);
        String[][] cases = {
            {"shop:", "ann", "shop:ann"},
            {"shop:", longest, "shop:" + hash(longest)},
            {"", longest + "x", hash(longest + "x")},
            {"", "", hash("")},
            {"shop:", null, "shop:" + hash("")},
            {"", "a\ud800", "a?"},
            {longest, "ann", hash(longest) + "ann"},
        };

        for (String[] one : cases) {
            allowed(options(node.url).prefix(one[0]).build(), one[1], 1);
            assertEquals(1, node.used(one[2]), one[2]);
        }
        assertEquals(longest, new Keys("").valid(longest));
    }

    @Test
    void aRejectionIsNoOutage() throws Exception {
        Spillgate client = options(started().url).build();

        assertRejected("unknown limit \"apj\"", () -> client.check(Request.of("apj", "ann")));
    }

    @Test
    void theResponseOfAnotherServerIsNoDecision() throws Exception {
        for (String body : List.of("<html>", "{}", "null", "")) {
            Spillgate client = options(serve(request -> RawServer.response(200, body))).build();

            assertRejected("is not spillgate's", () -> client.check(api("ann")));
            assertRejected("is not spillgate's", () -> client.refund(api("ann")));
        }
    }

    @Test
    void aRedirectIsNotFollowed() throws Exception {
        String redirect = "HTTP/1.1 307 Moved\r\nContent-Length: 0\r\nLocation: " + started().url + "/v1/check\r\n\r\n";
        Spillgate client = options(serve(request -> redirect)).build();

        assertRejected("status 307", () -> client.check(api("ann")));
    }

    @Test
    void aThreadThatWasInterruptedIsCountedAndKeepsItsFlag() throws Exception {
        Spillgate client = options(started().url).build();

        Thread.currentThread().interrupt();
        long passed = allowed(client, "ann", 5);

        assertTrue(Thread.interrupted());
        assertEquals(3, passed);
    }

    @Test
    void anInterruptDuringACheckIsNoOutage() throws Exception {
        Thread caller = Thread.currentThread();
        Spillgate client = options(serve(request -> {
            if (request.startsWith("GET")) {
                return RawServer.response(200, "");
            }
            caller.interrupt();
            return RawServer.SILENCE;
        })).build();

        Throwable cause = assertRejected("interrupted", () -> client.check(api("ann"))).getCause();

        assertTrue(Thread.interrupted());
        assertTrue(cause instanceof InterruptedException);
        assertEquals(List.of(), log);
    }

    private static String hash(String text) throws Exception {
        return HexFormat.of().formatHex(MessageDigest.getInstance("SHA-256").digest(text.getBytes(UTF_8)));
    }
}
