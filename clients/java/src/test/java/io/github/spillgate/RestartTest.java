package io.github.spillgate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.net.InetAddress;
import java.net.ServerSocket;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;

class RestartTest extends Fixture {
    @Test
    void aNodeWithoutAShareDecidesTheChecksThatWouldPass() throws Exception {
        Spillgate client = options(unstarted().startWithoutShare().url, unstarted().url).build();

        // A node without stored records gives each key the largest plan.
        assertEquals(30, allowed(client, "ann", 35));
        assertFalse(client.checks(Mode.ALL, List.of(api("ann"))).allowed());
        assertEquals("unavailable", client.check(Request.of("unknown", "ann")).reason());
        assertThrows(UnavailableException.class, () -> client.charge(api("bob")));
    }

    @Test
    void aProvisionalDecisionIsTheLastResort() throws Exception {
        Daemon first = unstarted().startWithoutShare();
        Daemon second = started();

        allowed(options(first.url, second.url).build(), "ann", 2);

        assertEquals(2, second.used("ann"));
        assertEquals(0, allowed(options(first.url).unavailable(Unavailable.DENY).build(), "ann", 1));
    }

    @Test
    void onlyAnUntakenCheckIsRepeatedAndARejectionThenIsAnOutage() throws Exception {
        for (boolean taken : List.of(false, true)) {
            var repeats = new AtomicInteger();
            String url = serve(line -> {
                if (!line.contains("?gateway")) {
                    return RawServer.response(503, taken ? "{}" : "{\"taken\":false}");
                }
                repeats.incrementAndGet();
                return RawServer.response(404, "");
            });

            assertEquals("unavailable", options(url).build().check(api("ann")).reason());
            assertEquals(taken ? 0 : 1, repeats.get());
        }
    }

    @Test
    void aClientLeavesADrainedNodeOnlyForAnother() throws Exception {
        Daemon first = started();
        Daemon second = started();
        Spillgate client = options(first.url, second.url).build();

        first.drain("POST");
        allowed(client, "ann", 3);
        assertEquals(List.of(1L, 2L), List.of(first.used("ann"), second.used("ann")));

        second.kill();
        assertEquals(3, allowed(client, "eve", 5));

        first.drain("DELETE");
        awaitReturn(client, first);
    }

    @Test
    void aCallDoesNotWaitForANodeThatHasClosedItsConnection() throws Exception {
        Daemon first = started();
        Daemon second = started();
        Spillgate client = options(first.url, second.url).build();
        allowed(client, "ann", 1);

        // As between two processes, the port takes connections, and nobody reads them.
        first.kill();
        var waiting = new ServerSocket(first.port, 50, InetAddress.getByName("127.0.0.1"));
        try (waiting) {
            allowed(client, "bob", 1);
        }

        assertEquals(1, second.used("bob"));
        awaitReturn(client, first.start(""));
    }
}
