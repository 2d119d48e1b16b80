package io.github.spillgate;

import java.net.SocketTimeoutException;

/** A node has not decided a request. Unless the request may have counted, it can go to another node. */
final class Failure extends Exception {
    private static final long serialVersionUID = 1;

    final boolean mayHaveCounted;
    final boolean timedOut;
    /** The response's status, or 0 without a response. */
    final int status;

    Failure(String problem, Throwable cause, boolean mayHaveCounted) {
        this(problem, cause, mayHaveCounted, 0);
    }

    Failure(Response response) {
        this(response.problem(), null, response.mayHaveCounted(), response.status());
    }

    private Failure(String problem, Throwable cause, boolean mayHaveCounted, int status) {
        super(problem, cause);
        this.status = status;
        this.mayHaveCounted = mayHaveCounted;
        this.timedOut = cause instanceof SocketTimeoutException;
    }
}
