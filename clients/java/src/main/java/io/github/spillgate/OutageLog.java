package io.github.spillgate;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;

/** Reports an outage in a few lines, however many requests it affects. */
final class OutageLog {
    // Calls pass no parameters, so the logger takes no text for a format.
    static final System.Logger LOGGER = System.getLogger("spillgate");

    private final String outcome;
    private final Duration interval;
    private final Background background;
    private final Map<String, Long> skippedAt = new HashMap<>();
    private boolean isPausing;
    private long unreported;
    private String lastCause;

    OutageLog(Unavailable policy, Duration interval, Background background) {
        this.interval = interval;
        this.background = background;
        outcome = switch (policy) {
            case ALLOW -> "passed uncounted";
            case DENY -> "were denied";
            case FAIL -> "failed";
        };
    }

    void left(String address, String cause) {
        LOGGER.log(Level.WARNING, "spillgate is unavailable at " + address + ": " + cause);
    }

    synchronized void back(String address) {
        report();
        LOGGER.log(Level.INFO, "spillgate is back at " + address);
    }

    /** Reports that a node rejects the access token. */
    synchronized void skipped(String address, String rejection) {
        Long last = skippedAt.get(address);
        if (last == null || System.nanoTime() - last >= interval.toNanos()) {
            skippedAt.put(address, System.nanoTime());
            LOGGER.log(Level.ERROR, rejection + "; the next address is asked instead");
        }
    }

    /** Counts a check that no node has decided. */
    synchronized void undecided(String cause) {
        unreported++;
        lastCause = cause;
        if (!isPausing || background.isClosed()) {
            reportAndPause();
        }
    }

    /** A timer ends the pause, because no further request may come. */
    private synchronized void reportAndPause() {
        isPausing = unreported > 0;
        if (isPausing) {
            background.after(interval, this::reportAndPause);
            report();
        }
    }

    synchronized void report() {
        if (unreported > 0) {
            String line = "requests that " + outcome + ", because spillgate did not decide them: " + unreported;
            LOGGER.log(Level.WARNING, line + " (" + lastCause + ")");
            unreported = 0;
        }
    }
}
