package pawl;

/** A lock name and its fencing token, which a guard checks. Every {@link Held} lock is a fence. */
public interface Fence {
    /** Returns the name of the lock. */
    String name();

    /** Returns the token, from 1 to 2^53-1. It exceeds all earlier tokens for this name. */
    long token();

    /** Creates a fence, for example from the values that another service sent. */
    static Fence of(String name, long token) {
        record Token(String name, long token) implements Fence {}
        return new Token(name, token);
    }
}
