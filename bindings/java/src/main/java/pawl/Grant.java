package pawl;

import java.util.Optional;

/** A lock name and its fencing token. Every {@link Held} lock is a grant. */
public interface Grant {
    /** Returns the name of the lock. */
    String name();

    /** Returns the token, from 1 to 2^53-1. It exceeds all earlier tokens for this name. */
    long token();

    /**
     * Returns the lock's backend, such as "redis", if it is known. A fence that a server's lock has
     * raised refuses the tokens of "file" and "mem".
     */
    Optional<String> service();

    /** Creates a grant, for example from PAWL_NAME and PAWL_TOKEN, or from a request's headers. */
    static Grant of(String name, long token) {
        return of(name, token, null);
    }

    /** Like {@link #of(String, long)} with a {@link #service}, which may be null. */
    static Grant of(String name, long token, String service) {
        record Token(String name, long token, Optional<String> service) implements Grant {}
        return new Token(name, token, Optional.ofNullable(service));
    }
}
