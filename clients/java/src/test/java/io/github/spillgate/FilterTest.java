package io.github.spillgate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.lang.reflect.Proxy;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.Test;

/** The tests in clients/behaviours run the filter in Tomcat. */
class FilterTest extends Fixture {
    @Test
    void thePolicyDecidesDuringAnOutageAndTheLogStaysShort() throws Exception {
        var statuses = Map.of(Unavailable.ALLOW, 200, Unavailable.DENY, 429, Unavailable.FAIL, 500);
        for (Unavailable policy : Unavailable.values()) {
            log.clear();
            Spillgate client = options(unstarted().url).unavailable(policy).build();

            assertEquals(List.of(statuses.get(policy)), visit(client, "api"));
            assertEquals(2, log.size());
        }
    }

    @Test
    void aRequestWaitsForItsTurnUnderALeakyBucket() throws Exception {
        Spillgate client = options(started().url).build();
        long begun = System.nanoTime();

        for (int turn = 0; turn < 3; turn++) {
            assertEquals(List.of(200), visit(client, "paced"));
        }

        assertTrue(Duration.ofNanos(System.nanoTime() - begun).toMillis() >= 390);
    }

    @Test
    void anInterruptLetsNoRequestPassBeforeItsTurn() throws Exception {
        Spillgate client = options(started().url).build();
        client.check(Request.of("paced", "ann").withCost(90));

        Thread.currentThread().interrupt();
        List<Integer> statuses = visit(client, "paced");

        assertTrue(Thread.interrupted());
        assertEquals(List.of(500), statuses);
    }

    @Test
    void aDeniedRequestReachesOnlyThePageForDenials() throws Exception {
        var statuses = new ArrayList<Integer>();
        var request = stub(HttpServletRequest.class, statuses);
        var response = stub(HttpServletResponse.class, statuses);
        var filter = new AtomicReference<SpillgateFilter>();
        SpillgateFilter.Denial forward =
                (in, out, decision) -> filter.get().doFilter(in, out, (same, page) -> statuses.add(418));
        Spillgate client = options(started().url).build();
        filter.set(new SpillgateFilter(client, "api", any -> "ann").withDenial(forward));
        allowed(client, "ann", 3);

        for (int dispatch = 0; dispatch < 2; dispatch++) {
            filter.get().doFilter(request, response, (in, out) -> statuses.add(200));
        }

        assertEquals(List.of(429, 418, 429, 418), statuses);
    }

    /** Returns the statuses that the filter and the application behind it have set. */
    private static List<Integer> visit(Spillgate client, String limit) throws Exception {
        var statuses = new ArrayList<Integer>();
        var request = stub(HttpServletRequest.class, statuses);
        var response = stub(HttpServletResponse.class, statuses);

        new SpillgateFilter(client, limit, any -> "ann").doFilter(request, response, (in, out) -> statuses.add(200));
        return statuses;
    }

    private static <T> T stub(Class<T> type, List<Integer> statuses) {
        var attributes = new HashMap<Object, Object>();
        return type.cast(Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, (self, method, args) -> {
            return switch (method.getName()) {
                case "setStatus" -> statuses.add((Integer) args[0]);
                case "setAttribute" -> attributes.put(args[0], args[1]);
                case "getAttribute" -> attributes.get(args[0]);
                case "removeAttribute" -> attributes.remove(args[0]);
                default -> null;
            };
        }));
    }
}
