package io.github.spillgate;

import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.UncheckedIOException;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Semaphore;

/** Sends each request to the first node that takes it. */
record Failover(List<Node> nodes, OutageLog log, Semaphore turns) {
    static final ObjectMapper JSON = new ObjectMapper();
    /**
     * One thread serves all connections to a node. With thousands, its own delay would use up the timeout, and switch
     * the limits off. So further calls wait for their turn, before their timeout begins.
     */
    private static final int MOST_CALLS = 256;

    Failover(List<Node> nodes, OutageLog log) {
        this(nodes, log, new Semaphore(MOST_CALLS, true));
    }

    /** Loads the classes for HTTP and TLS, which could otherwise take up the timeout of the first checks. */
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

    /** Returns a response with status 200. An interrupt is no outage, or a visitor could escape by causing one. */
    Response post(String path, Object body) {
        boolean isInterrupted = Thread.interrupted();
        try {
            turns.acquire();
            try {
                return firstResponse(path, JSON.writeValueAsBytes(body));
            } finally {
                turns.release();
            }
        } catch (JsonProcessingException impossible) {
            throw new UncheckedIOException(impossible);
        } catch (InterruptedException interrupt) {
            isInterrupted = true;
            throw new SpillgateException("the thread was interrupted while it waited for spillgate");
        } finally {
            if (isInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    /** Nodes that are down come last. Asking them costs no time, and finds a restarted node before its probe does. */
    private Response firstResponse(String path, byte[] body) throws InterruptedException {
        String rejection = null;
        String cause = "no node responds";

        var queue = new ArrayList<>(nodes);
        for (int index = 0; index < queue.size(); index++) {
            Node node = queue.get(index);
            Node.State state = node.probedState();
            if (state == Node.State.DOWN && index < nodes.size()) {
                queue.add(node);
                continue;
            }
            if (state == Node.State.SILENT) {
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
                cause = failure.getMessage();
                if (failure.mayHaveCounted) {
                    break;
                }
            }
        }

        // A wrong access token is no outage, because it must not switch the limits off.
        throw rejection == null ? new UnavailableException(cause) : new SpillgateException(rejection);
    }
}
