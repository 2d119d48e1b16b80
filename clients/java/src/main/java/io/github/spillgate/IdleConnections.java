package io.github.spillgate;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;

/** The connections to one address that wait for the next call. */
final class IdleConnections {
    private record Idle(Connection connection, Future<?> expiry) {}

    private final Deque<Idle> newestFirst = new ArrayDeque<>();
    private final AtomicBoolean hasLostOne = new AtomicBoolean();
    private final Duration longestWait;
    private final Background background;

    IdleConnections(Duration longestWait, Background background) {
        this.longestWait = longestWait;
        this.background = background;
    }

    Connection takeOrCreate() {
        for (Idle idle = take(); idle != null; idle = take()) {
            idle.expiry.cancel(false);
            if (idle.connection.isUsable()) {
                return idle.connection;
            }
            idle.connection.close();
        }
        return new Connection();
    }

    synchronized void keep(Connection connection) {
        newestFirst.push(new Idle(connection, background.after(longestWait, () -> expire(connection))));
    }

    /** Ends a connection that the node closes after its response. */
    void discard(Connection connection) {
        connection.close();
        hasLostOne.set(true);
    }

    /** Returns whether the node has closed a connection since the last call, as far as the next request would see. */
    synchronized boolean noticeClose() {
        boolean isNewestClosed = !newestFirst.isEmpty() && !newestFirst.peek().connection.isUsable();
        if (isNewestClosed) {
            close();
        }
        return hasLostOne.getAndSet(false) || isNewestClosed;
    }

    void close() {
        for (Idle idle = take(); idle != null; idle = take()) {
            idle.expiry.cancel(false);
            idle.connection.close();
        }
    }

    private synchronized Idle take() {
        return newestFirst.poll();
    }

    private synchronized void expire(Connection connection) {
        if (newestFirst.removeIf(idle -> idle.connection == connection)) {
            connection.close();
        }
    }
}
