package io.github.spillgate;

import java.net.InetAddress;
import java.net.UnknownHostException;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Spells a visitor's address as the node's rules for gateways do. A port and a zone are no part of it. */
final class AddressKey {
    private static final Pattern IPV4 = Pattern.compile("(\\d{1,3}(?:\\.\\d{1,3}){3})(?::\\d{1,5})?");
    private static final Pattern IPV6 = Pattern.compile("\\[?(\\p{XDigit}*:[\\p{XDigit}:.]+)(?:[%\\]].*)?");
    private static final String NAT64 = "0064ff9b0000000000000000";
    /** Under this prefix, the place of the IPv4 address varies. */
    private static final String LOCAL_NAT64 = "0064ff9b0001";

    private AddressKey() {}

    static String of(String text) {
        String bare = text.replace("\"", "").strip();
        Matcher ipv6 = IPV6.matcher(bare);
        if (!ipv6.matches()) {
            Matcher ipv4 = IPV4.matcher(bare);
            return ipv4.matches() ? ipv4.group(1) : text;
        }

        try {
            // In brackets, Java never takes it for a name to look up. A mapped address has four bytes.
            byte[] bytes = InetAddress.getByName("[" + ipv6.group(1) + "]").getAddress();
            String hex = HexFormat.of().formatHex(bytes);
            if (bytes.length == 4 || hex.startsWith(NAT64)) {
                byte[] last = Arrays.copyOfRange(bytes, bytes.length - 4, bytes.length);
                return InetAddress.getByAddress(last).getHostAddress();
            }
            if (hex.startsWith(LOCAL_NAT64)) {
                return compressed(bytes);
            }
            return compressed(ByteBuffer.allocate(16).put(bytes, 0, 8).array()) + "/64";
        } catch (UnknownHostException noAddress) {
            return text;
        }
    }

    /** Leaves out the first of the longest runs of zeros. */
    private static String compressed(byte[] bytes) throws UnknownHostException {
        String full = InetAddress.getByAddress(bytes).getHostAddress();
        for (int zeros = 8; zeros > 1; zeros--) {
            String shorter = full.replaceFirst("(^|:)0" + ":0".repeat(zeros - 1) + "(:|$)", "::");
            if (!shorter.equals(full)) {
                return shorter;
            }
        }
        return full;
    }
}
