package io.github.spillgate;

import java.lang.System.Logger.Level;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.TimeUnit;

/** Reports an outage in a few lines, however many requests it affects. */
final class OutageLog {
    // Calls pass no parameters, so the logger takes no text for a format.
    static final System.Logger LOGGER = System.getLogger("spillgate");
    private static final long INTERVAL = TimeUnit.MINUTES.toNanos(1);

    private final String outcome;
    private final Map<String, Long> skippedAt = new HashMap<>();
    private Long reportedAt;
    private long unreported;

    OutageLog(Unavailable policy) {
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
        if (unreported > 0) {
            report();
        }
        LOGGER.log(Level.INFO, "spillgate is back at " + address);
    }

    /** Reports that a node rejects the access token. */
    synchronized void skipped(String address, String rejection) {
        if (isDue(skippedAt.get(address))) {
            skippedAt.put(address, System.nanoTime());
            LOGGER.log(Level.ERROR, rejection + "; the next address is asked instead");
        }
    }

    /** Counts a check that no node has decided. */
    synchronized void undecided() {
        unreported++;
        if (isDue(reportedAt)) {
            report();
        }
    }

    private void report() {
        String line = "requests that " + outcome + ", because spillgate did not decide them: " + unreported;
        LOGGER.log(Level.WARNING, line);

        unreported = 0;
        reportedAt = System.nanoTime();
    }

    private static boolean isDue(Long last) {
        return last == null || System.nanoTime() - last >= INTERVAL;
    }
}
