package io.github.spillgate;

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublisher;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodySubscriber;
import java.net.http.HttpResponse.BodySubscribers;
import java.net.http.HttpTimeoutException;
import java.time.Duration;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BooleanSupplier;
import javax.net.ssl.SSLContext;

/** The connections to one address. */
final class Endpoint {
    /** The address without its access token. */
    final String name;
    private final String token;
    private final HttpClient.Builder settings;
    private volatile HttpClient http;

    Endpoint(String name, String token, SSLContext tls) {
        this.name = name;
        this.token = token;

        // Nothing blocks while a response is read, so a pool would only add a switch of threads to each call.
        settings = HttpClient.newBuilder().executor(Runnable::run);
        settings.version(HttpClient.Version.HTTP_1_1).proxy(HttpClient.Builder.NO_PROXY);
        if (tls != null) {
            settings.sslContext(tls);
        }
        http = settings.build();
    }

    /** An HttpClient can't close its idle connections. The garbage collector closes those of the old one. */
    void dropConnections() {
        http = settings.build();
    }

    Response post(String path, byte[] body, Duration timeout, Runnable onConnected)
            throws Failure, InterruptedException {
        // An exception may not show that a handshake has failed. But the body is read only after one has succeeded.
        var wasRead = new AtomicBoolean();
        BodyPublisher watched = BodyPublishers.fromPublisher(reader -> {
            wasRead.set(true);
            onConnected.run();
            BodyPublishers.ofByteArray(body).subscribe(reader);
        }, body.length);

        var request = HttpRequest.newBuilder(URI.create(name + path)).header("Content-Type", "application/json");
        return send(request.POST(watched), timeout, wasRead::get);
    }

    void requireReady(Duration timeout) throws Failure, InterruptedException {
        send(HttpRequest.newBuilder(URI.create(name + "/readyz")), timeout, () -> false);
    }

    private Response send(HttpRequest.Builder request, Duration timeout, BooleanSupplier mayBeWritten)
            throws Failure, InterruptedException {
        if (!token.isEmpty()) {
            request.header("Authorization", "Bearer " + token);
        }

        long deadline = System.nanoTime() + timeout.toNanos();
        Response response;
        try {
            // sendAsync would depend on the common pool, which the application can keep busy.
            var got = http.send(request.timeout(timeout).build(), head -> bodyUntil(deadline));
            response = new Response(name, got.statusCode(), got.headers(), got.body());
        } catch (IOException error) {
            boolean timedOut = error instanceof HttpTimeoutException || error.getCause() instanceof TimeoutException;
            String cause = timedOut ? "no response within " + timeout.toMillis() + " ms" : error.toString();
            throw new Failure(cause, mayBeWritten.getAsBoolean(), timedOut);
        }

        if (response.status() >= 500) {
            throw new Failure(response.problem(), response.mayHaveCounted(), false);
        }
        return response;
    }

    /** The timeout of a request ends when the headers arrive. */
    private static BodySubscriber<byte[]> bodyUntil(long deadline) {
        BodySubscriber<byte[]> body = BodySubscribers.ofByteArray();
        body.getBody().toCompletableFuture().orTimeout(deadline - System.nanoTime(), TimeUnit.NANOSECONDS);
        return body;
    }
}
