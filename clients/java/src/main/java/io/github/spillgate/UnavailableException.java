package io.github.spillgate;

/** No node has decided a call. */
public final class UnavailableException extends SpillgateException {
    private static final long serialVersionUID = 1;

    UnavailableException(String cause) {
        super("spillgate is unavailable: " + cause);
    }
}
