package io.github.spillgate;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.UnaryOperator;
import java.util.logging.Handler;
import java.util.logging.LogRecord;
import java.util.logging.Logger;
import java.util.logging.SimpleFormatter;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;

/** Gives each test its servers and the client's log. */
@Timeout(60)
abstract class Fixture {
    static final String TOKEN = "the-access-token-of-these-tests-0123456789";
    /** A timeout that no busy machine exceeds. */
    static final Duration PATIENT = Duration.ofSeconds(20);
    private static final Logger LOGGER = Logger.getLogger("spillgate");

    @TempDir
    Path folder;
    final List<String> log = new CopyOnWriteArrayList<>();
    private final List<AutoCloseable> endings = new ArrayList<>();

    @BeforeEach
    void captureLog() {
        var handler = new Handler() {
            @Override
            public void publish(LogRecord line) {
                log.add(new SimpleFormatter().formatMessage(line));
            }

            @Override
            public void flush() {}

            @Override
            public void close() {}
        };

        LOGGER.setUseParentHandlers(false);
        LOGGER.addHandler(handler);
        endings.add(() -> LOGGER.removeHandler(handler));
    }

    @AfterEach
    void end() throws Exception {
        for (AutoCloseable ending : endings) {
            ending.close();
        }
    }

    Daemon unstarted() throws IOException {
        var daemon = new Daemon(folder);
        endings.add(daemon::close);
        return daemon;
    }

    Daemon started() throws Exception {
        return unstarted().start("");
    }

    /** Returns the address of a {@link RawServer}. */
    String serve(UnaryOperator<String> respond) throws IOException {
        var server = new RawServer(respond);
        endings.add(server::close);
        return server.url;
    }

    long logged(String text) {
        return log.stream().filter(line -> line.contains(text)).count();
    }

    void awaitReturn(Spillgate client, Daemon node) throws Exception {
        until(() -> {
            allowed(client, "probe", 1);
            return logged("is back at " + node.url) == 1;
        });
    }

    static SpillgateBuilder options(String... urls) {
        var options = new SpillgateBuilder(Map.of()).urls(urls).timeout(PATIENT);
        // A client that a test leaves open must not write into the log of a later test.
        options.logInterval = Duration.ofDays(1);
        return options;
    }

    static Request api(String key) {
        return Request.of("api", key);
    }

    /** Makes checks for a key, and returns how many are allowed. */
    static long allowed(Spillgate client, String key, int checks) {
        return IntStream.range(0, checks).filter(each -> client.check(api(key)).allowed()).count();
    }

    static void until(Callable<Boolean> condition) throws Exception {
        long begun = System.nanoTime();
        while (!condition.call()) {
            assertTrue(System.nanoTime() - begun < PATIENT.toNanos(), "the condition does not come about");
            Thread.sleep(10);
        }
    }

    /** Asserts that a call fails with this text, and not as an outage. */
    static SpillgateException assertRejected(String text, Executable call) {
        SpillgateException error = assertThrows(SpillgateException.class, call);
        assertFalse(error instanceof UnavailableException, error.getMessage());
        assertTrue(error.getMessage().contains(text), error.getMessage());
        return error;
    }
}
