package io.github.spillgate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.SocketTimeoutException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

class FailoverTest extends Fixture {
    @Test
    void theLogHasEachNodeThatIsLeftAndEachReturn() throws Exception {
        Daemon first = unstarted();
        Daemon second = unstarted();
        Spillgate client = options(first.url, second.url, started().url).build();

        assertEquals(3, allowed(client, "ann", 20));
        awaitReturn(client, first.start(""));
        allowed(client, "bob", 1);

        assertEquals(1, first.used("bob"));
        assertEquals(1, logged("spillgate is unavailable at " + first.url + ": "));
        assertEquals(1, logged("spillgate is unavailable at " + second.url + ": "));
        assertEquals(3, log.size());
    }

    @Test
    void aConnectionThatADeadNodeHasClosedCostsNoRequest() throws Exception {
        Daemon first = started();
        Spillgate client = options(first.url, started().url).build();
        allowed(client, "ann", 1);

        first.kill();

        assertEquals(3, allowed(client, "ann", 20));
    }

    @Test
    void aHangCostsOnlyTheRequestsUnderWay() throws Exception {
        Daemon first = started();
        Daemon second = started();
        Spillgate client = options(first.url, second.url).timeout(Duration.ofSeconds(1)).build();

        first.hang();
        assertEquals("unavailable", client.check(api("late")).reason());
        assertEquals(0, second.used("late"));

        List<Thread> callers = Stream.generate(() -> new Thread(() -> allowed(client, "ann", 5))).limit(8).toList();
        callers.forEach(Thread::start);
        for (Thread caller : callers) {
            caller.join();
        }
        assertEquals(3, second.used("ann"));

        first.resume();
        awaitReturn(client, first);
        assertEquals(0, first.used("ann"));
    }

    @Test
    void aCrowdOfCallsWaitsBeforeItsTimeoutBegins() throws Exception {
        Daemon first = started();
        Spillgate client = options(first.url, started().url).timeout(Duration.ofSeconds(2)).build();
        var reasons = new CopyOnWriteArrayList<String>();
        Runnable call = () -> reasons.add(client.check(api("ann")).reason());

        first.hang();
        List<Thread> callers = Stream.generate(() -> new Thread(call)).limit(300).toList();
        callers.forEach(Thread::start);
        for (Thread caller : callers) {
            caller.join();
        }

        long undecided = reasons.stream().filter("unavailable"::equals).count();
        assertEquals(300, reasons.size());
        assertTrue(undecided <= 256, undecided + " calls were under way");
    }

    @Test
    void aCrowdOfCallsBeginsFewHandshakesAtOnce() throws Exception {
        try (var silent = new ServerSocket(0, 200, InetAddress.getByName("127.0.0.1"))) {
            Daemon second = started();
            String first = "https://127.0.0.1:" + silent.getLocalPort();
            Spillgate client = options(first, second.url).timeout(Duration.ofSeconds(2)).build();

            var callers = Stream.generate(() -> new Thread(() -> allowed(client, "ann", 1))).limit(50).toList();
            callers.forEach(Thread::start);
            for (Thread caller : callers) {
                caller.join();
            }
            assertEquals(3, second.used("ann"));

            // The warm-up and the probes have connected too.
            silent.setSoTimeout(100);
            assertThrows(SocketTimeoutException.class, () -> {
                for (int connection = 0; connection < 25; connection++) {
                    silent.accept().close();
                }
            });
        }
    }

    @Test
    void oneSlowCheckDoesNotSwitchOtherKeysOff() throws Exception {
        String denial = RawServer.response(200, "{\"allowed\":false}");
        String url = serve(request -> request.contains("/v1/checks") ? RawServer.SILENCE : denial);

        // On a busy machine, /readyz can miss its short timeout.
        until(() -> {
            log.clear();
            Spillgate client = options(url).timeout(Duration.ofMillis(250)).build();
            assertEquals("unavailable", client.checks(Mode.ALL, List.of(api("slow"))).results().get(0).reason());
            return allowed(client, "ann", 4) == 0 && logged("is unavailable at") == 0;
        });
    }

    @Test
    void theTimeoutCoversTheBody() throws Exception {
        String ready = RawServer.response(200, "");
        String halfABody = "HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n{";
        String url = serve(request -> request.startsWith("GET") ? ready : halfABody);
        Spillgate client = options(url).timeout(Duration.ofMillis(250)).build();

        var outage = assertThrows(UnavailableException.class, () -> client.charge(api("ann")));

        assertEquals("spillgate is unavailable: " + url + ": no response within 250 ms", outage.getMessage());
    }

    @Test
    void aRequestThatMayHaveCountedIsNotSentAgain() throws Exception {
        Daemon second = started();
        for (String response : List.of("", RawServer.response(503, "{\"detail\":\"it's {0}\"}"))) {
            var requests = new CopyOnWriteArrayList<String>();
            String first = serve(request -> {
                requests.add(request);
                return request.startsWith("GET") ? RawServer.response(200, "") : response;
            });
            Spillgate client = options(first, second.url).build();

            assertThrows(UnavailableException.class, () -> client.charge(api("ann")));

            // On a busy machine, the call is slow enough for a probe.
            requests.removeIf("GET /readyz HTTP/1.1"::equals);
            assertEquals(List.of("POST /v1/charge HTTP/1.1"), requests);
            assertEquals(0, second.used("ann"));
        }
        assertEquals(1, logged(": status 503: it's {0}"));
    }

    @Test
    void aFailedHandshakeCostsNoRequest() throws Exception {
        Daemon withoutTls = started();
        Spillgate client = options(withoutTls.url.replace("http:", "https:"), started().url).build();

        assertEquals(3, allowed(client, "ann", 20));
    }

    @Test
    void theOnlyNodeCountsAgainAsSoonAsItIsBack() throws Exception {
        Daemon node = unstarted();
        Spillgate client = options(node.url).build();
        assertEquals(5, allowed(client, "ann", 5));

        node.start("");

        assertEquals(3, allowed(client, "ann", 5));
    }

    @Test
    void thePolicyDecidesOnlyChecksDuringAnOutage() throws Exception {
        SpillgateBuilder options = options(unstarted().url);
        Spillgate allowing = options.build();
        Spillgate denying = options.unavailable(Unavailable.DENY).build();
        Spillgate failing = options.unavailable(Unavailable.FAIL).build();
        List<Request> batch = List.of(api("ann"));

        assertTrue(allowing.checks(Mode.ALL, batch).allowed());
        assertFalse(denying.checks(Mode.ALL, batch).allowed());
        assertThrows(UnavailableException.class, () -> failing.checks(Mode.ALL, batch));
        assertThrows(UnavailableException.class, () -> allowing.reset(api("ann")));

        for (String outcome : List.of("passed uncounted", "were denied", "failed")) {
            assertEquals(1, logged("requests that " + outcome + ", because"));
        }
    }

    @Test
    void theLogCountsTheRequestsThatPassUncounted() throws Exception {
        Daemon node = unstarted();
        Spillgate client = options(node.url).build();

        allowed(client, "ann", 50);
        awaitReturn(client, node.start(""));

        String summary = "requests that passed uncounted, because spillgate did not decide them: ";
        String cause = " (" + node.url + ": java.net.ConnectException: Connection refused)";
        String back = "spillgate is back at " + node.url;
        assertEquals(List.of(summary + 1 + cause, summary + 49 + cause, back), log.subList(1, 4));
    }

    @Test
    void theLogHasTheWholeCountWithoutAFurtherRequest() throws Exception {
        SpillgateBuilder options = options(unstarted().url);
        options.logInterval = Duration.ofMillis(300);

        try (Spillgate client = options.build()) {
            allowed(client, "ann", 45);
            until(() -> uncountedInLog() == 45);

            allowed(client, "ann", 5);
            until(() -> uncountedInLog() == 50);
        }
    }

    @Test
    void aLaterNodeThatRejectsTheTokenIsSkipped() throws Exception {
        Daemon stale = unstarted().start("not-" + TOKEN);
        Daemon last = unstarted().start(TOKEN);
        Spillgate client = options(unstarted().url, stale.url, last.url).token(TOKEN).build();

        assertEquals(3, allowed(client, "ann", 20));
        assertEquals(1, logged("rejected the request at " + stale.url));

        last.kill();
        for (int attempt = 0; attempt < 3; attempt++) {
            assertRejected(stale.url + ": status 401", () -> client.check(api("ann")));
        }
    }

    @Test
    void aFirstNodeThatRejectsTheTokenFailsTheCall() throws Exception {
        Daemon stale = unstarted().start("not-" + TOKEN);
        Spillgate client = options(stale.url, unstarted().start(TOKEN).url).token(TOKEN).build();

        assertRejected("status 401", () -> client.check(api("ann")));
    }

    private int uncountedInLog() {
        var counts = Pattern.compile("did not decide them: (\\d+)").matcher(log.toString()).results();
        return counts.mapToInt(count -> Integer.parseInt(count.group(1))).sum();
    }
}
