package io.github.spillgate;

import jakarta.servlet.Filter;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.lang.System.Logger.Level;
import java.util.Objects;
import java.util.UUID;
import java.util.function.Function;

/** Counts each request once under a configured limit. It responds with 429 to a denial, and with 500 after an error. */
public final class SpillgateFilter implements Filter {
    /** The key of a request that passes uncounted. It is random, so that no visitor can send it. */
    public static final String SKIP = UUID.randomUUID().toString();

    private final Spillgate client;
    private final String limit;
    private final Function<HttpServletRequest, String> keyOf;
    /** The attribute of a request that this filter has allowed, for its later dispatches. */
    private final String allowed = "spillgate.allowed." + UUID.randomUUID();

    /** If keyOf returns null, the request counts under the empty key. */
    public SpillgateFilter(Spillgate client, String limit, Function<HttpServletRequest, String> keyOf) {
        this.client = Objects.requireNonNull(client, "client");
        this.limit = Objects.requireNonNull(limit, "limit");
        this.keyOf = Objects.requireNonNull(keyOf, "keyOf");
    }

    @Override
    public void doFilter(ServletRequest request, ServletResponse response, FilterChain chain)
            throws IOException, ServletException {
        boolean wasAllowed = request.getAttribute(allowed) != null;
        if (wasAllowed || admit((HttpServletRequest) request, (HttpServletResponse) response)) {
            chain.doFilter(request, response);
        }
    }

    private boolean admit(HttpServletRequest request, HttpServletResponse response) {
        String key = keyOf.apply(request);
        if (SKIP.equals(key)) {
            return true;
        }

        try {
            Decision decision = client.check(Request.of(limit, key));
            decision.headers().forEach(response::setHeader);
            if (!decision.allowed()) {
                response.setStatus(429);
                return false;
            }

            if (decision.delayMs() > 0) {
                Thread.sleep(decision.delayMs());
            }
            request.setAttribute(allowed, true);
            return true;
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
        } catch (SpillgateException error) {
            // The client reports an outage itself, in fewer lines.
            if (!(error instanceof UnavailableException)) {
                OutageLog.LOGGER.log(Level.ERROR, error.getMessage());
            }
        }

        response.setStatus(500);
        return false;
    }
}
