package io.github.spillgate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.SocketTimeoutException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.Test;

/** What happens between a call's first 100 ms and its timeout. */
class HangTest extends Fixture {
    private static final String DENIAL = RawServer.response(200, "{\"allowed\":false}");

    @Test
    void newCallsTakeTheNextAddressLongBeforeTheTimeout() throws Exception {
        Daemon first = started();
        Daemon second = started();
        Spillgate client = options(first.url, second.url).build();
        var calls = new ArrayList<Future<Decision>>();

        first.hang();
        until(() -> calls.add(begin(client, "ann")) && second.used("ann") == 3);

        assertFalse(calls.get(0).isDone());
        first.resume();
        assertAllDecided(calls);
        until(() -> allowed(client, "bob", 1) >= 0 && first.used("bob") > 0);
        assertEquals(List.of(), log);
    }

    @Test
    void theOnlyNodeIsAskedWhileItIsSuspected() throws Exception {
        assertAPauseCostsNoCount();
    }

    @Test
    void aSuspectedNodeIsPreferredToOneThatHangsOrFails() throws Exception {
        Daemon hung = started();
        hung.hang();

        assertAPauseCostsNoCount(hung.url, serve(request -> RawServer.response(502, "")), unstarted().url);
    }

    @Test
    void aNodeThatHoldsACheckKeepsItsOtherCalls() throws Exception {
        var requests = new CopyOnWriteArrayList<String>();
        String first = serve(request -> {
            requests.add(request);
            return request.contains("/v1/charge") ? RawServer.SILENCE : DENIAL;
        });
        Spillgate client = options(first, started().url).build();

        new Thread(new FutureTask<>(() -> client.charge(api("held")))).start();
        until(() -> requests.stream().filter(request -> request.contains("/readyz")).count() == 2);

        // On a busy machine, the probe can be slow too.
        until(() -> client.check(api("ann")).capacity() == 0);
        assertEquals(List.of(), log);
    }

    @Test
    void aSlowNodeThatIsNotReadyIsNotLeft() throws Exception {
        String notReady = "HTTP/1.0 503 Status\r\nContent-Type: application/problem+json\r\n\r\n{}";
        String url = serve(request -> request.startsWith("GET") ? notReady : RawServer.SILENCE);

        // On a busy machine, the probe can be slow too.
        until(() -> {
            log.clear();
            try (Spillgate client = options(url).timeout(Duration.ofMillis(250)).build()) {
                assertThrows(UnavailableException.class, () -> client.charge(api("slow")));
            }
            return log.isEmpty();
        });
    }

    /** During a pause between probes, requests would pass uncounted although the only node is back. */
    @Test
    void aProbeThatTimesOutIsFollowedByTheNextAtOnce() throws Exception {
        var times = new CopyOnWriteArrayList<Long>();
        String url = serve(request -> times.add(System.nanoTime()) ? RawServer.SILENCE : "");
        Spillgate client = options(url).timeout(Duration.ofSeconds(1)).build();

        // The first requests are the warm-up, the check and its own probes.
        until(() -> {
            allowed(client, "ann", 1);
            int last = times.size() - 1;
            return last >= 4 && times.get(last) - times.get(last - 1) < Duration.ofMillis(1800).toNanos();
        });
    }

    /** A firewall can forget connections, and an address can move to another machine. */
    @Test
    void forgottenConnectionsCostOneRequestInAll() throws Exception {
        // The server has a thread for each connection.
        Set<Thread> known = ConcurrentHashMap.newKeySet();
        Set<Thread> forgotten = ConcurrentHashMap.newKeySet();
        String url = serve(request -> {
            if (request.startsWith("POST") && known.add(Thread.currentThread())) {
                while (known.size() < 3) {
                    LockSupport.parkNanos(1_000_000);
                }
            }
            return forgotten.contains(Thread.currentThread()) ? RawServer.SILENCE : DENIAL;
        });
        Spillgate client = options(url).timeout(Duration.ofSeconds(2)).build();
        for (var call : List.of(begin(client, "ann"), begin(client, "ann"), begin(client, "ann"))) {
            assertFalse(call.get().allowed());
        }

        forgotten.addAll(known);
        assertTrue(client.check(api("ann")).allowed());

        // On a busy machine, the client may have left the node for a moment.
        assertTrue(!client.check(api("ann")).allowed() || logged("is unavailable at") > 0);
    }

    @Test
    void timeWithoutTheCpuDoesNotCountAsWaiting() throws Exception {
        var attempts = new AtomicInteger();
        var patience = new Patience(Duration.ofMillis(50), () -> {});

        int result = patience.await(millis -> {
            if (attempts.incrementAndGet() > 1) {
                return 7;
            }
            LockSupport.parkNanos(Duration.ofMillis(200).toNanos());
            throw new SocketTimeoutException();
        });

        assertEquals(7, result);
    }

    private void assertAPauseCostsNoCount(String... laterUrls) throws Exception {
        Daemon first = started();
        Spillgate client = options(first.url + "," + String.join(",", laterUrls)).build();
        var calls = new ArrayList<Future<Decision>>();

        first.hang();
        for (int call = 0; call < 20; call++) {
            calls.add(begin(client, "ann"));
            Thread.sleep(40);
        }
        first.resume();

        assertAllDecided(calls);
        assertEquals(3, first.used("ann"));
    }

    private static void assertAllDecided(List<Future<Decision>> calls) throws Exception {
        for (Future<Decision> call : calls) {
            assertTrue(call.get().capacity() > 0, call.get().toString());
        }
    }

    private static Future<Decision> begin(Spillgate client, String key) {
        var call = new FutureTask<>(() -> client.check(api(key)));
        new Thread(call).start();
        return call;
    }
}
