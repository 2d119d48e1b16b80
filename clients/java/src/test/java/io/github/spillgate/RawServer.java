package io.github.spillgate;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.UnaryOperator;

/** Responds to each request with the text for its first line. It then hangs up if that is empty, or HTTP/1.0. */
final class RawServer {
    /** The text for a request that gets no response. */
    static final String SILENCE = "silence";

    final String url;
    private final ServerSocket listener = new ServerSocket(0, 50, InetAddress.getLoopbackAddress());
    private final List<Socket> connections = new CopyOnWriteArrayList<>();

    RawServer(UnaryOperator<String> respond) throws IOException {
        url = "http://127.0.0.1:" + listener.getLocalPort();
        new Thread(() -> accept(respond)).start();
    }

    static String response(int status, String body) {
        return "HTTP/1.1 " + status + " Status\r\nContent-Length: " + body.length() + "\r\n\r\n" + body;
    }

    void close() throws IOException {
        listener.close();
        for (Socket connection : connections) {
            connection.close();
        }
    }

    private void accept(UnaryOperator<String> respond) {
        try {
            while (true) {
                Socket connection = listener.accept();
                connections.add(connection);
                new Thread(() -> serve(connection, respond)).start();
            }
        } catch (IOException closed) {
            // The test has ended.
        }
    }

    private static void serve(Socket connection, UnaryOperator<String> respond) {
        try (connection) {
            var input = new BufferedReader(new InputStreamReader(connection.getInputStream(), UTF_8));
            for (String first = input.readLine(); first != null; first = input.readLine()) {
                skipRestOfRequest(input);

                String response = respond.apply(first);
                if (response.isEmpty()) {
                    return;
                }
                if (!response.equals(SILENCE)) {
                    connection.getOutputStream().write(response.getBytes(UTF_8));
                }
                if (response.startsWith("HTTP/1.0")) {
                    return;
                }
            }
        } catch (IOException closed) {
            // The client has left.
        }
    }

    private static void skipRestOfRequest(BufferedReader input) throws IOException {
        long length = 0;
        for (String line = input.readLine(); line != null && !line.isEmpty(); line = input.readLine()) {
            if (line.startsWith("Content-Length: ")) {
                length = Long.parseLong(line.split(" ")[1]);
            }
        }
        input.skip(length);
    }
}
