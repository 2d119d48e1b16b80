package io.github.spillgate;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.HexFormat;

/** Spells keys as the node has them. A hash replaces a key that the node would reject, and a long prefix. */
final class Keys {
    private static final int LONGEST_KEY = 1024;
    private static final int LONGEST_PREFIX = 128;

    private final String prefix;
    private final int room;

    Keys(String prefix) {
        this.prefix = prefix.isEmpty() ? "" : fitted(prefix, LONGEST_PREFIX);
        this.room = LONGEST_KEY - this.prefix.getBytes(UTF_8).length;
    }

    String valid(String key) {
        return prefix + fitted(key == null ? "" : key, room);
    }

    private static String fitted(String text, int mostBytes) {
        // This turns half a surrogate pair, which the node would reject, into a question mark.
        byte[] bytes = text.getBytes(UTF_8);
        if (bytes.length > 0 && bytes.length <= mostBytes) {
            return new String(bytes, UTF_8);
        }

        try {
            return HexFormat.of().formatHex(MessageDigest.getInstance("SHA-256").digest(bytes));
        } catch (NoSuchAlgorithmException impossible) {
            throw new IllegalStateException(impossible);
        }
    }
}
