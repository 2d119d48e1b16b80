package io.github.spillgate;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ScheduledFuture;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/** The threads of a client. They end when they have no tasks left, or when the client is closed. */
final class Background {
    private final List<Thread> threads = new CopyOnWriteArrayList<>();
    private final ScheduledThreadPoolExecutor pool;

    Background(int mostThreads) {
        pool = new ScheduledThreadPoolExecutor(mostThreads, this::thread, (afterClosing, pool) -> {});
        pool.setRemoveOnCancelPolicy(true);
        pool.setKeepAliveTime(10, TimeUnit.SECONDS);
        pool.allowCoreThreadTimeOut(true);
    }

    ScheduledFuture<?> after(Duration delay, Runnable task) {
        return pool.schedule(task, delay.toNanos(), TimeUnit.NANOSECONDS);
    }

    boolean isClosed() {
        return pool.isShutdown();
    }

    /** A pool counts as terminated a moment before its threads end. Tomcat would report them as leaks. */
    void close() {
        pool.shutdownNow();
        try {
            for (Thread thread : threads) {
                thread.join(5000);
            }
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
        }
    }

    private Thread thread(Runnable work) {
        var thread = new Thread(work, "spillgate");
        thread.setDaemon(true);
        threads.removeIf(old -> old.getState() == Thread.State.TERMINATED);
        threads.add(thread);
        return thread;
    }
}
