package io.github.spillgate;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.SocketTimeoutException;
import java.net.URI;
import java.nio.ByteBuffer;
import java.security.NoSuchAlgorithmException;
import java.time.Duration;
import java.util.concurrent.TimeUnit;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLSocketFactory;

/** Sends requests to one address. */
final class Endpoint {
    /** A firewall may forget an idle connection, and a client may never be closed. */
    private static final Duration LONGEST_IDLE = Duration.ofSeconds(30);
    private static final String FIXED_HEADERS = "User-Agent: spillgate-java\r\nContent-Type: application/json\r\n";

    /** The address without its access token. */
    final String name;
    final IdleConnections idle;
    private final URI address;
    private final String headers;
    private final SSLSocketFactory tls;
    private final Background background;

    Endpoint(Addresses.Address given, SSLContext context, Background background) {
        this.background = background;
        idle = new IdleConnections(LONGEST_IDLE, background);
        name = given.name();
        address = URI.create(URI.create(name).toASCIIString());

        String authorization = given.token().isEmpty() ? "" : "Authorization: Bearer " + given.token() + "\r\n";
        headers = "Host: " + address.getRawAuthority() + "\r\n" + authorization + FIXED_HEADERS;
        tls = name.startsWith("https:") ? socketFactory(context) : null;
    }

    private static SSLSocketFactory socketFactory(SSLContext given) {
        try {
            return (given == null ? SSLContext.getDefault() : given).getSocketFactory();
        } catch (NoSuchAlgorithmException error) {
            throw new IllegalArgumentException("spillgate: Java's default settings for TLS are wrong", error);
        }
    }

    Response post(String path, byte[] body, Duration timeout, Runnable onConnected, Runnable onSlow)
            throws Failure, InterruptedException {
        Connection connection = idle.takeOrCreate();
        Response response = send(connection, request("POST", path, body), timeout, onConnected, onSlow);
        if (response.status() >= 500) {
            connection.close();
            throw new Failure(response);
        }

        if ("close".equalsIgnoreCase(response.headers().get("Connection"))) {
            idle.discard(connection);
        } else {
            idle.keep(connection);
        }
        return response;
    }

    /** Its connection is not kept, because a node serves checks more slowly on one that has asked for /readyz. */
    boolean isReady(Duration timeout, Runnable onSlow) throws Failure, InterruptedException {
        var connection = new Connection();
        Response response = send(connection, request("GET", "/readyz", new byte[0]), timeout, () -> {}, onSlow);
        connection.close();

        // A proxy's error is no response of the node.
        if (response.status() >= 500 && !"application/problem+json".equals(response.headers().get("Content-Type"))) {
            throw new Failure(response.problem(), null, false);
        }
        return response.status() < 500;
    }

    private byte[] request(String method, String path, byte[] body) {
        String first = method + " " + address.getRawPath() + path + " HTTP/1.1\r\n";
        byte[] head = (first + headers + "Content-Length: " + body.length + "\r\n\r\n").getBytes(UTF_8);
        return ByteBuffer.allocate(head.length + body.length).put(head).put(body).array();
    }

    /** Closes the connection after a failure. */
    private Response send(Connection connection, byte[] request, Duration timeout, Runnable onConnected,
            Runnable onSlow) throws Failure, InterruptedException {
        boolean mayBeWritten = false;
        try {
            connection.openIfNew(address, tls, new Patience(timeout, onSlow));
            onConnected.run();
            mayBeWritten = true;
            write(connection, request, timeout);
            return new ResponseReader(connection, new Patience(timeout, onSlow)).response(name);
        } catch (IOException | IllegalArgumentException error) {
            connection.close();
            if (Thread.interrupted()) {
                throw new InterruptedException();
            }

            boolean timedOut = error instanceof SocketTimeoutException;
            String problem = timedOut ? "no response within " + timeout.toMillis() + " ms" : error.toString();
            throw new Failure(problem, error, mayBeWritten);
        }
    }

    /** A socket has no timeout for writing, and a large batch may not fit into its buffer. */
    private void write(Connection connection, byte[] request, Duration timeout) throws IOException {
        if (request.length <= 8192) {
            connection.write(request);
            return;
        }

        var alarm = background.after(timeout, connection::close);
        try {
            connection.write(request);
        } catch (IOException error) {
            // Otherwise, the node may have rejected the request before its end. Then there is a response to read.
            if (alarm.getDelay(TimeUnit.NANOSECONDS) <= 0) {
                throw new SocketTimeoutException("Write timed out");
            }
        } finally {
            alarm.cancel(false);
        }
    }
}
