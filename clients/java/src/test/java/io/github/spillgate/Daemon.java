package io.github.spillgate;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.net.ConnectException;
import java.net.DatagramSocket;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Files;
import java.nio.file.Path;

/** The program in the environment variable SPILLGATE, as a single node on a free port. */
final class Daemon {
    private static final String LIMITS = """
            [[limit]]
            name = "api"
            rate = "3/365d"
            plan = [{ name = "gold", rate = "30/365d" }]

            [[limit]]
            name = "paced"
            rate = "5/s"
            burst = 100
            algorithm = "leaky-bucket"
            """;

    final String url;
    final int port;
    /** Keeps the port from other programs while the daemon does not run. It refuses connections. */
    private final Socket reservation = new Socket();
    private final DatagramSocket silentSeed = new DatagramSocket(new InetSocketAddress("127.0.0.1", 0));
    private final Path folder;
    private Process process;

    Daemon(Path folder) throws IOException {
        reservation.setReuseAddress(true);
        reservation.bind(new InetSocketAddress("127.0.0.1", 0));

        this.port = reservation.getLocalPort();
        this.url = "http://127.0.0.1:" + port;
        this.folder = folder;
    }

    /** The daemon requires the access token, unless that is empty. */
    Daemon start(String token) throws Exception {
        return run(token.isEmpty() ? "" : "token_file = '" + write(token) + "'\n");
    }

    /** The daemon waits for a silent seed. */
    Daemon startWithoutShare() throws Exception {
        Process secret = new ProcessBuilder(System.getenv("SPILLGATE"), "secret").start();
        String file = write(new String(secret.getInputStream().readAllBytes(), UTF_8));

        String cluster = "[cluster]\nlisten = '127.0.0.1:0'\nsecret_file = '%s'\nseeds = ['127.0.0.1:%s']\n";
        return run(cluster.formatted(file, silentSeed.getLocalPort()));
    }

    private Daemon run(String more) throws Exception {
        String file = write("[http]\nlisten = '127.0.0.1:" + port + "'\n" + more + LIMITS);
        var command = new ProcessBuilder(System.getenv("SPILLGATE"), "serve", "--memory-only", "--config", file);
        command.environment().clear();
        command.environment().put("SPILLGATE_LOG", "error");
        process = command.redirectError(ProcessBuilder.Redirect.INHERIT).start();

        Fixture.until(this::listens);
        return this;
    }

    void kill() throws InterruptedException {
        if (process != null) {
            process.destroyForcibly().waitFor();
        }
    }

    void close() throws Exception {
        kill();
        reservation.close();
        silentSeed.close();
    }

    void hang() throws Exception {
        shell("kill -STOP $0; while grep -h ^State /proc/$0/task/*/status | grep -qv stopped; do :; done");
    }

    void resume() throws Exception {
        shell("kill -CONT $0");
    }

    void drain(String method) throws Exception {
        var request = HttpRequest.newBuilder(URI.create(url + "/v1/drain")).version(HttpClient.Version.HTTP_1_1);
        request.method(method, HttpRequest.BodyPublishers.noBody());

        var response = HttpClient.newHttpClient().send(request.build(), HttpResponse.BodyHandlers.discarding());
        assertEquals(200, response.statusCode());
    }

    /** How many tokens a key has used at this node, under the limit api. */
    long used(String key) {
        try (Spillgate client = Fixture.options(url).build()) {
            Decision decision = client.check(Fixture.api(key).withCost(0));
            assertEquals(3, decision.capacity());
            return decision.capacity() - decision.remaining();
        }
    }

    private boolean listens() throws IOException {
        try {
            new Socket("127.0.0.1", port).close();
            return true;
        } catch (ConnectException notYet) {
            return false;
        }
    }

    private String write(String text) throws IOException {
        return Files.writeString(Files.createTempFile(folder, "file", ".toml"), text).toString();
    }

    private void shell(String script) throws Exception {
        assertEquals(0, new ProcessBuilder("sh", "-ec", script, Long.toString(process.pid())).start().waitFor());
    }
}
