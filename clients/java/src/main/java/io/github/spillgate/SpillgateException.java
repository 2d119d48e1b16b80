package io.github.spillgate;

/** A call has failed, for example because the limit is unknown or the access token is wrong. */
public class SpillgateException extends RuntimeException {
    private static final long serialVersionUID = 1;

    SpillgateException(String message, Throwable cause) {
        super(message, cause);
    }
}
