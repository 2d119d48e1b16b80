package io.github.spillgate;

import java.util.List;

/** The result of several checks. It is allowed if all of them are. */
public record Decisions(boolean allowed, List<Decision> results) {}
