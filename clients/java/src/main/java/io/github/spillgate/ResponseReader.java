package io.github.spillgate;

import java.io.ByteArrayOutputStream;
import java.io.EOFException;
import java.io.IOException;
import java.net.ProtocolException;
import java.util.Map;
import java.util.TreeMap;
import java.util.regex.Pattern;

/** Reads one response of HTTP/1.1. A proxy before the node may frame it in any way. */
final class ResponseReader {
    private static final Pattern STATUS_LINE = Pattern.compile("HTTP/1\\.[01] \\d{3}( .*)?");
    private static final int MOST_BYTES = 16 << 20;

    private final Connection connection;
    private final Patience patience;
    private final ByteArrayOutputStream body = new ByteArrayOutputStream();
    private final byte[] buffer = new byte[2048];
    private int position;
    private int end;
    private int total;

    ResponseReader(Connection connection, Patience patience) {
        this.connection = connection;
        this.patience = patience;
    }

    Response response(String from) throws IOException {
        String first = line();
        while (first.startsWith("HTTP/1.1 1")) {
            headers();
            first = line();
        }
        if (!STATUS_LINE.matcher(first).matches()) {
            throw new ProtocolException("the response is not HTTP");
        }

        int status = Integer.parseInt(first.substring(9, 12));
        Map<String, String> headers = headers();
        if (first.startsWith("HTTP/1.0")) {
            headers.put("Connection", "close");
        }
        if (status != 204 && status != 304) {
            readBody(headers);
        }
        return new Response(from, status, headers, body.toByteArray());
    }

    private Map<String, String> headers() throws IOException {
        var headers = new TreeMap<String, String>(String.CASE_INSENSITIVE_ORDER);
        for (String line = line(); !line.isEmpty(); line = line()) {
            String[] parts = line.split(":", 2);
            headers.putIfAbsent(parts[0], parts[parts.length - 1].strip());
        }
        return headers;
    }

    private void readBody(Map<String, String> headers) throws IOException {
        if (headers.containsKey("Transfer-Encoding")) {
            while (copy(Integer.parseInt(line().split(";", 2)[0].strip(), 16))) {
                line();
            }
            headers();
        } else if (headers.containsKey("Content-Length")) {
            copy(Integer.parseInt(headers.get("Content-Length")));
        } else {
            while (hasNext()) {
                body.write(next());
            }
        }
    }

    /** Adds bytes to the body, and returns whether there were any. */
    private boolean copy(int length) throws IOException {
        for (int index = 0; index < length; index++) {
            body.write(next());
        }
        return length > 0;
    }

    private String line() throws IOException {
        var line = new StringBuilder();
        for (int next = next(); next != '\n'; next = next()) {
            line.append((char) next);
        }
        return line.toString().strip();
    }

    private int next() throws IOException {
        if (!hasNext()) {
            throw new EOFException("the connection was closed before the end of the response");
        }
        if (++total > MOST_BYTES) {
            throw new ProtocolException("the response has more than " + MOST_BYTES + " bytes");
        }
        return buffer[position++] & 0xff;
    }

    private boolean hasNext() throws IOException {
        if (position == end) {
            end = connection.read(buffer, patience);
            position = 0;
        }
        return end > 0;
    }
}
