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
import java.util.function.ToLongFunction;

/** Counts each request once under a configured limit. It responds with 429 to a denial, and with 500 after an error. */
public final class SpillgateFilter implements Filter {
    /** The key of a request that passes uncounted. It is random, so that no visitor can send it. */
    public static final String SKIP = UUID.randomUUID().toString();

    /** Writes the response to a denied request. That already has status 429 and the limit's headers. */
    @FunctionalInterface
    public interface Denial {
        void write(HttpServletRequest request, HttpServletResponse response, Decision decision)
                throws IOException, ServletException;
    }

    private final Spillgate client;
    private final String limit;
    private final Function<HttpServletRequest, String> keyOf;
    private final ToLongFunction<HttpServletRequest> costOf;
    private final Function<HttpServletRequest, String> planOf;
    private final Denial denial;
    /** The attribute of a request that this filter has allowed, for its later dispatches. */
    private final String allowed = "spillgate.allowed." + UUID.randomUUID();

    /** If keyOf returns null, the request counts under the empty key. */
    public SpillgateFilter(Spillgate client, String limit, Function<HttpServletRequest, String> keyOf) {
        this(client, limit, keyOf, request -> 1, request -> null, (request, response, decision) -> {});
    }

    private SpillgateFilter(Spillgate client, String limit, Function<HttpServletRequest, String> keyOf,
            ToLongFunction<HttpServletRequest> costOf, Function<HttpServletRequest, String> planOf, Denial denial) {
        this.client = Objects.requireNonNull(client, "client");
        this.limit = Objects.requireNonNull(limit, "limit");
        this.keyOf = Objects.requireNonNull(keyOf, "keyOf");
        this.costOf = Objects.requireNonNull(costOf, "costOf");
        this.planOf = Objects.requireNonNull(planOf, "planOf");
        this.denial = Objects.requireNonNull(denial, "denial");
    }

    /** Returns a filter that takes this cost for a request, in place of 1. */
    public SpillgateFilter withCost(ToLongFunction<HttpServletRequest> costOf) {
        return new SpillgateFilter(client, limit, keyOf, costOf, planOf, denial);
    }

    /** Returns a filter that checks a request under this plan, unless that is null. */
    public SpillgateFilter withPlan(Function<HttpServletRequest, String> planOf) {
        return new SpillgateFilter(client, limit, keyOf, costOf, planOf, denial);
    }

    /** Returns a filter that lets the application write the response to a denial. */
    public SpillgateFilter withDenial(Denial denial) {
        return new SpillgateFilter(client, limit, keyOf, costOf, planOf, denial);
    }

    @Override
    public void doFilter(ServletRequest request, ServletResponse response, FilterChain chain)
            throws IOException, ServletException {
        boolean wasAllowed = request.getAttribute(allowed) != null;
        if (wasAllowed || admit((HttpServletRequest) request, (HttpServletResponse) response)) {
            chain.doFilter(request, response);
        }
    }

    private boolean admit(HttpServletRequest request, HttpServletResponse response)
            throws IOException, ServletException {
        String key = keyOf.apply(request);
        if (SKIP.equals(key)) {
            return true;
        }

        Request check = Request.of(limit, key).withCost(costOf.applyAsLong(request)).withPlan(planOf.apply(request));
        try {
            Decision decision = client.check(check);
            decision.headers().forEach(response::setHeader);
            if (!decision.allowed()) {
                deny(request, response, decision);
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

    /** The application may forward to its page for denials. Any later dispatch is checked again. */
    private void deny(HttpServletRequest request, HttpServletResponse response, Decision decision)
            throws IOException, ServletException {
        response.setStatus(429);
        request.setAttribute(allowed, true);
        try {
            denial.write(request, response, decision);
        } finally {
            request.removeAttribute(allowed);
        }
    }
}
