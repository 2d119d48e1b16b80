package io.github.spillgate;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import javax.net.ssl.SSLContext;

/** The options of a client. Each has a default. */
public final class SpillgateBuilder {
    private final Map<String, String> environment;
    private String urls = "";
    private String token = "";
    private Duration timeout = Duration.ofSeconds(1);
    private String prefix = "";
    private SSLContext tls;
    private Unavailable policy = Unavailable.ALLOW;
    Duration logInterval = Duration.ofMinutes(1);

    SpillgateBuilder(Map<String, String> environment) {
        this.environment = environment;
    }

    /** The nodes in order of preference. The default is SPILLGATE_URLS, SPILLGATE_URL or http://127.0.0.1:8470. */
    public SpillgateBuilder urls(String... urls) {
        this.urls = String.join(",", urls);
        return this;
    }

    /** The access token. SPILLGATE_TOKEN is the default for the addresses that {@link #urls} has by default. */
    public SpillgateBuilder token(String token) {
        this.token = Objects.requireNonNull(token, "token");
        return this;
    }

    /** How long to wait for one node. The default is 1 s, because a healthy node can hold a check for 900 ms. */
    public SpillgateBuilder timeout(Duration timeout) {
        if (timeout.toMillis() < 1) {
            throw new IllegalArgumentException("spillgate: the timeout is " + timeout + ", it must be at least 1 ms");
        }
        this.timeout = timeout;
        return this;
    }

    /** A text before each key, to keep the keys of several applications apart. */
    public SpillgateBuilder prefix(String prefix) {
        this.prefix = Objects.requireNonNull(prefix, "prefix");
        return this;
    }

    /** The certificates for all addresses, which must then begin with https://. */
    public SpillgateBuilder tls(SSLContext tls) {
        this.tls = Objects.requireNonNull(tls, "tls");
        return this;
    }

    /** What becomes of a check that no node decides. The default is to allow it. */
    public SpillgateBuilder unavailable(Unavailable policy) {
        this.policy = Objects.requireNonNull(policy, "policy");
        return this;
    }

    /** Returns a client, also while no node responds. A wrong option causes an IllegalArgumentException. */
    public Spillgate build() {
        var addresses = Addresses.find(urls, token, tls != null, environment);
        // A probe of each node may block one thread.
        var background = new Background(addresses.size() + 1);
        var log = new OutageLog(policy, logInterval, background);
        List<Node> nodes = addresses.stream()
                .map(address -> new Node(new Endpoint(address, tls, background), timeout, log, background))
                .toList();

        var failover = new Failover(nodes, log, background);
        failover.warmUp();
        return new Spillgate(failover, new Keys(prefix), policy, log);
    }
}
