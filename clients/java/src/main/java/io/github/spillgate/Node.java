package io.github.spillgate;

import java.time.Duration;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicBoolean;

/** An endpoint with a circuit breaker. After a failure, only its /readyz brings it back. */
final class Node {
    private static final Duration PROBE_INTERVAL = Duration.ofSeconds(1);
    /** How long a call waits for /readyz. */
    private static final Duration PROBE_WAIT = Duration.ofMillis(100);
    private static final Duration WARM_UP_WAIT = Duration.ofSeconds(2);
    /** One thread makes all handshakes. If it had many at once, none would end within the timeout. */
    private static final int MOST_HANDSHAKES = 4;

    /** A node that is DOWN fails quickly, for example because it drains. A SILENT one lets requests time out. */
    enum State { UP, DOWN, SILENT }

    private final Endpoint endpoint;
    private final Duration timeout;
    private final OutageLog log;
    private final Semaphore connecting;

    private volatile State state = State.UP;
    private Thread prober;
    private long probeAt;

    Node(Endpoint endpoint, Duration timeout, OutageLog log) {
        this.endpoint = endpoint;
        this.timeout = timeout;
        this.log = log;
        connecting = new Semaphore(endpoint.name.startsWith("https:") ? MOST_HANDSHAKES : Integer.MAX_VALUE, true);
    }

    Response post(String path, byte[] body) throws Failure, InterruptedException {
        connecting.acquire();
        var hasTurn = new AtomicBoolean(true);
        Runnable endTurn = () -> {
            if (hasTurn.getAndSet(false)) {
                connecting.release();
            }
        };

        try {
            // An earlier call may have left the node while this one waited.
            if (state == State.SILENT) {
                throw new Failure("no response within " + timeout.toMillis() + " ms", false, true);
            }
            return send(path, body, endTurn);
        } finally {
            endTurn.run();
        }
    }

    private Response send(String path, byte[] body, Runnable onConnected) throws Failure, InterruptedException {
        try {
            return endpoint.post(path, body, timeout, onConnected);
        } catch (Failure failure) {
            // If the node were left after one key has waited for far peers, all other keys would pass uncounted.
            boolean wasOnlySlow = failure.timedOut && readiness(PROBE_WAIT) == State.UP;
            if (!wasOnlySlow) {
                leave(failure);
            }
            throw failure;
        }
    }

    /** Returns the node's state. If a probe is due, it first starts one, and waits a moment for that. */
    State probedState() throws InterruptedException {
        Thread started = state == State.UP ? null : startProbeIfDue();
        if (started != null) {
            started.join(PROBE_WAIT.toMillis());
        }
        return state;
    }

    /** Returns whether the node is ready, without changing its state. */
    boolean warmUp() throws InterruptedException {
        State found = readiness(WARM_UP_WAIT);
        // A node serves checks more slowly on a connection that has asked for /readyz.
        endpoint.dropConnections();
        return found == State.UP;
    }

    private State readiness(Duration wait) throws InterruptedException {
        try {
            endpoint.requireReady(wait);
            return State.UP;
        } catch (Failure failure) {
            return failure.timedOut ? State.SILENT : State.DOWN;
        }
    }

    private synchronized Thread startProbeIfDue() {
        boolean isProbing = prober != null && prober.isAlive();
        if (state == State.UP || isProbing || System.nanoTime() - probeAt < 0) {
            return null;
        }

        prober = new Thread(this::probe, "spillgate-probe");
        prober.setDaemon(true);
        prober.start();
        return prober;
    }

    /** A probe may take the whole timeout, so that a distant node can come back too. */
    private void probe() {
        try {
            endProbe(readiness(timeout));
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
        }
    }

    private synchronized void endProbe(State found) {
        state = found;
        probeAt = System.nanoTime() + PROBE_INTERVAL.toNanos();
        if (found == State.UP) {
            log.back(endpoint.name);
        }
    }

    private synchronized void leave(Failure failure) {
        if (state == State.UP) {
            log.left(endpoint.name, failure.getMessage());
            probeAt = System.nanoTime() + PROBE_INTERVAL.toNanos();
            // If the node's machine is gone, each of these would cost a request after its return.
            endpoint.dropConnections();
        }
        state = failure.timedOut ? State.SILENT : State.DOWN;
    }
}
