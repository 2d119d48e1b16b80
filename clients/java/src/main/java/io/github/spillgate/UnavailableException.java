package io.github.spillgate;

/** No node has decided a call. Its cause is the first node's error, unless that node has responded. */
public final class UnavailableException extends SpillgateException {
    private static final long serialVersionUID = 1;

    final String problems;

    UnavailableException(String problems, Throwable cause) {
        super("spillgate is unavailable: " + problems, cause);
        this.problems = problems;
    }
}
