package io.github.spillgate;

/** What becomes of a check that no node decides. FAIL throws an {@link UnavailableException}. */
public enum Unavailable { ALLOW, DENY, FAIL }
