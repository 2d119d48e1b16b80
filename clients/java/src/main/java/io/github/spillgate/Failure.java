package io.github.spillgate;

import java.net.SocketTimeoutException;

/** A node has not decided a request. Unless the request may have counted, it can go to another node. */
final class Failure extends Exception {
    private static final long serialVersionUID = 1;

    final boolean mayHaveCounted;
    final boolean timedOut;

    Failure(String problem, Throwable cause, boolean mayHaveCounted) {
        super(problem, cause);
        this.mayHaveCounted = mayHaveCounted;
        this.timedOut = cause instanceof SocketTimeoutException;
    }
}
