package io.github.spillgate;

import java.time.Duration;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;

/** An endpoint with a circuit breaker. After a failure, only its /readyz brings it back. */
final class Node {
    private static final Duration PROBE_INTERVAL = Duration.ofSeconds(1);
    private static final Duration LONGEST_PROBE_WAIT = Duration.ofSeconds(2);
    /** A cold JVM takes long for many handshakes at once. Calls that wait find the first connections idle. */
    private static final int MOST_HANDSHAKES = 4;

    /**
     * A SUSPECTED node is slow for a call and for a probe. Any response clears it. The other two have been left.
     * A node that is DOWN fails quickly, for example because it has no share. A SILENT one lets requests time out.
     */
    enum State { UP, SUSPECTED, DOWN, SILENT }

    final Endpoint endpoint;
    private final Duration timeout;
    private final OutageLog log;
    private final Background background;
    private final Semaphore connecting;

    private volatile State state = State.UP;
    private volatile Failure lastFailure;
    private volatile long heardAt = System.nanoTime() - PROBE_INTERVAL.toNanos();
    /** Opens when the running probe ends or is slow. It is null while none runs. */
    private CountDownLatch verdict;
    private long probeAt = System.nanoTime();

    Node(Endpoint endpoint, Duration timeout, OutageLog log, Background background) {
        this.endpoint = endpoint;
        this.timeout = timeout;
        this.log = log;
        this.background = background;
        connecting = new Semaphore(endpoint.name.startsWith("https:") ? MOST_HANDSHAKES : Integer.MAX_VALUE, true);
    }

    Response post(String path, byte[] body) throws Failure, InterruptedException {
        requireNotSilent();
        connecting.acquire();
        var hasTurn = new AtomicBoolean(true);
        Runnable endTurn = () -> {
            if (hasTurn.getAndSet(false)) {
                connecting.release();
            }
        };

        try {
            // An earlier call may have left the node while this one waited.
            requireNotSilent();
            return send(path, body, endTurn);
        } finally {
            endTurn.run();
        }
    }

    private void requireNotSilent() throws Failure {
        if (state == State.SILENT) {
            throw new Failure(lastFailure.getMessage(), lastFailure.getCause(), false);
        }
    }

    private Response send(String path, byte[] body, Runnable onConnected) throws Failure, InterruptedException {
        try {
            Response response = endpoint.post(path, body, timeout, onConnected, this::onSlowCall);
            heard();
            return response;
        } catch (Failure failure) {
            // If a firewall has forgotten these, or the node's machine is gone, each would cost a request.
            endpoint.idle.close();

            // If the node were left after one key has waited for far peers, all other keys would pass uncounted.
            boolean wasOnlySlow = failure.timedOut && responds(Patience.SLICE);
            if (!wasOnlySlow) {
                leave(failure);
            }
            throw failure;
        }
    }

    private void onSlowCall() {
        if (!wasHeardSince(System.nanoTime() - Patience.SLICE.toNanos())) {
            startProbe();
        }
    }

    /** Returns whether the node has responded lately, or responds to a probe now. */
    private boolean responds(Duration lately) throws InterruptedException {
        long since = System.nanoTime() - lately.toNanos();
        if (!wasHeardSince(since)) {
            startProbe().await(LONGEST_PROBE_WAIT.toMillis(), TimeUnit.MILLISECONDS);
        }
        return wasHeardSince(since);
    }

    /** A node that has closed a connection may be drained, or between two processes. A new connection would wait. */
    void leaveIfClosing() throws InterruptedException {
        if (!endpoint.idle.noticeClose() || state != State.UP) {
            return;
        }

        try {
            if (!endpoint.isReady(Patience.SLICE, () -> {})) {
                leave(new Failure("it closes its connections, and is not ready", null, false));
            }
        } catch (Failure failure) {
            // Without its cause, a timeout leaves the node as a last resort.
            leave(new Failure(failure.getMessage(), null, false));
        }
    }

    /** Returns the node's state. If a probe is due, it first starts one, and waits a moment for that. */
    State probedState(boolean needsProof) throws InterruptedException {
        if (state == State.UP) {
            return needsProof && !responds(PROBE_INTERVAL) ? State.SUSPECTED : State.UP;
        }

        CountDownLatch started = startProbeIfDue();
        if (started != null) {
            started.await(Patience.SLICE.toMillis(), TimeUnit.MILLISECONDS);
        }
        return state;
    }

    /** Returns whether the node is ready, without changing its state. */
    boolean warmUp() throws InterruptedException {
        try {
            return endpoint.isReady(LONGEST_PROBE_WAIT, () -> {});
        } catch (Failure notReady) {
            return false;
        }
    }

    private synchronized CountDownLatch startProbeIfDue() {
        return state == State.UP || verdict != null || System.nanoTime() - probeAt < 0 ? null : startProbe();
    }

    private synchronized CountDownLatch startProbe() {
        if (verdict == null) {
            long begun = System.nanoTime();
            probeAt = begun + PROBE_INTERVAL.toNanos();
            background.after(Duration.ZERO, () -> probe(begun));
            verdict = new CountDownLatch(1);
        }
        return verdict;
    }

    /** A probe may take the whole timeout, so that a distant node can come back too. */
    private void probe(long begun) {
        try {
            Duration wait = timeout.compareTo(Patience.SLICE) > 0 ? timeout : Patience.SLICE;
            if (endpoint.isReady(wait, () -> suspect(begun))) {
                ready();
            } else {
                // A node that is cut off from some peers is not ready, but still decides checks.
                heard();
            }
        } catch (Failure failure) {
            if (!wasHeardSince(begun)) {
                leave(failure);
            }
        } catch (InterruptedException closing) {
            Thread.currentThread().interrupt();
        } finally {
            endProbe();
        }
    }

    private synchronized void suspect(long probedAt) {
        if (state == State.UP && !wasHeardSince(probedAt)) {
            state = State.SUSPECTED;
        }
        verdict.countDown();
    }

    private synchronized void ready() {
        boolean wasLeft = isLeft();
        heardAt = System.nanoTime();
        state = State.UP;
        if (wasLeft) {
            log.back(endpoint.name);
        }
    }

    private synchronized void endProbe() {
        verdict.countDown();
        verdict = null;
    }

    private synchronized void heard() {
        heardAt = System.nanoTime();
        state = isLeft() ? State.DOWN : State.UP;
    }

    private synchronized void leave(Failure failure) {
        if (!isLeft()) {
            log.left(endpoint.name, failure.getMessage());
            probeAt = System.nanoTime() + PROBE_INTERVAL.toNanos();
        }

        lastFailure = failure;
        state = failure.timedOut ? State.SILENT : State.DOWN;
    }

    private boolean isLeft() {
        return state == State.DOWN || state == State.SILENT;
    }

    private boolean wasHeardSince(long time) {
        return heardAt - time > 0;
    }
}
