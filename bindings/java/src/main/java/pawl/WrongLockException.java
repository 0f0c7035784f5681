package pawl;

/** A guard refused a write, because the resource belongs to another lock. */
public class WrongLockException extends GuardException {
    private static final long serialVersionUID = 1;

    public WrongLockException(String message) {
        super(message);
    }
}
