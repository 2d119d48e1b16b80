package io.github.spillgate;

import java.io.IOException;
import java.net.SocketTimeoutException;
import java.time.Duration;

/**
 * A timeout that the application's own lack of CPU time can't use up. It waits in slices, and each counts for at most
 * its length. After the last slice, it looks into the socket once more.
 */
final class Patience {
    /** A wait is slow if it takes longer than one slice. */
    static final Duration SLICE = Duration.ofMillis(100);

    interface Attempt {
        /** Throws a SocketTimeoutException if nothing arrives in time. */
        int within(int millis) throws IOException;
    }

    private long leftMs;
    private Runnable onSlow;

    Patience(Duration timeout, Runnable onSlow) {
        this.leftMs = timeout.toMillis();
        this.onSlow = onSlow;
    }

    int await(Attempt attempt) throws IOException {
        while (true) {
            long slice = Math.max(1, Math.min(leftMs, SLICE.toMillis()));
            long begun = System.nanoTime();
            try {
                int result = attempt.within((int) slice);
                leftMs -= Math.min(slice, (System.nanoTime() - begun) / 1_000_000);
                return result;
            } catch (SocketTimeoutException silence) {
                if (leftMs <= 0) {
                    throw silence;
                }
                leftMs -= slice;
                onSlow.run();
                onSlow = () -> {};
            }
        }
    }
}
