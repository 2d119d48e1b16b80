package io.github.spillgate;

import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.UncheckedIOException;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Semaphore;

/** Sends each request to the first node that takes it. */
record Failover(List<Node> nodes, OutageLog log, Background background, Semaphore turns) {
    static final ObjectMapper JSON = new ObjectMapper();
    /** Each call needs a connection. Further calls wait for their turn, before their timeout begins. */
    private static final int MOST_CALLS = 256;

    Failover(List<Node> nodes, OutageLog log, Background background) {
        this(nodes, log, background, new Semaphore(MOST_CALLS, true));
    }

    /** Loads the classes for HTTP and TLS, which would otherwise delay the first checks. */
    void warmUp() {
        try {
            for (Node node : nodes) {
                if (node.warmUp()) {
                    return;
                }
            }
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
        }
    }

    /** It waits for the calls under way, because they need the background's probes and timers. */
    void close() {
        turns.acquireUninterruptibly(MOST_CALLS);
        background.close();
        turns.release(MOST_CALLS);

        nodes.forEach(node -> node.endpoint.idle.close());
        log.report();
    }

    Response post(String path, Object body) {
        return post(path, body, false);
    }

    /**
     * Returns a response with status 200. If the request would pass without one, a provisional decision is the last
     * resort. An interrupt is no outage, or a visitor could escape by causing one.
     */
    Response post(String path, Object body, boolean wouldPass) {
        boolean isInterrupted = Thread.interrupted();
        try {
            turns.acquire();
            try {
                if (background.isClosed()) {
                    throw new SpillgateException("the client of spillgate is closed", null);
                }
                return firstResponse(path, JSON.writeValueAsBytes(body), wouldPass);
            } finally {
                turns.release();
            }
        } catch (JsonProcessingException impossible) {
            throw new UncheckedIOException(impossible);
        } catch (InterruptedException interrupt) {
            isInterrupted = true;
            throw new SpillgateException("the thread was interrupted while it waited for spillgate", interrupt);
        } finally {
            if (isInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    /**
     * A suspected node only gives way to nodes that are known to respond, so a false suspicion costs no count.
     * Nodes that are down come last. Asking them costs no time, and finds a restarted node before its probe does.
     */
    private Response firstResponse(String path, byte[] body, boolean wouldPass) throws InterruptedException {
        String rejection = null;
        Throwable firstCause = null;
        var problems = new ArrayList<String>();
        var withoutShare = new ArrayList<Node>();
        int suspects = 0;

        var queue = new ArrayList<>(nodes);
        for (int index = 0; index < queue.size(); index++) {
            Node node = queue.get(index);
            if (index + 1 < nodes.size()) {
                node.leaveIfClosing();
            }

            boolean isFirstLook = index < nodes.size();
            Node.State state = node.probedState(isFirstLook && suspects > 0);
            if (isFirstLook && state == Node.State.SUSPECTED) {
                queue.add(nodes.size() + suspects++, node);
                continue;
            }
            if (isFirstLook && state == Node.State.DOWN) {
                queue.add(node);
                continue;
            }

            try {
                Response response = node.post(path, body);
                if (response.status() == 200) {
                    return response;
                }

                rejection = "spillgate rejected the request at " + response.from() + ": " + response.problem();
                if (response.status() != 401 || node == nodes.get(0)) {
                    break;
                }
                log.skipped(response.from(), rejection);
            } catch (Failure failure) {
                firstCause = problems.isEmpty() ? failure.getCause() : firstCause;
                problems.add(node.endpoint.name + ": " + failure.getMessage());
                if (failure.mayHaveCounted) {
                    withoutShare.clear();
                    break;
                }
                if (wouldPass && failure.status == 503) {
                    withoutShare.add(node);
                }
            }
        }

        // A wrong access token is no outage, because it must not switch the limits off.
        if (rejection != null) {
            throw new SpillgateException(rejection, null);
        }
        return provisionalResponse(withoutShare, path, body,
                new UnavailableException(String.join("; ", problems), firstCause));
    }

    /** Repeats a check at nodes that have not taken it. Any response but a decision leaves it an outage. */
    private static Response provisionalResponse(List<Node> nodes, String path, byte[] body, UnavailableException outage)
            throws InterruptedException {
        for (Node node : nodes) {
            try {
                Response response = node.post(path + "?gateway", body);
                if (response.status() == 200) {
                    return response;
                }
            } catch (Failure failure) {
                if (failure.mayHaveCounted) {
                    break;
                }
            }
        }
        throw outage;
    }
}
