package io.github.spillgate;

/** A node has not decided a request. Unless the request may have counted, it can go to another node. */
final class Failure extends Exception {
    private static final long serialVersionUID = 1;

    final boolean mayHaveCounted;
    final boolean timedOut;

    Failure(String cause, boolean mayHaveCounted, boolean timedOut) {
        super(cause);
        this.mayHaveCounted = mayHaveCounted;
        this.timedOut = timedOut;
    }
}
