package pawl;

/** The resource belongs to another lock, or the fence refuses local locks. */
public class WrongLockException extends GuardException {
    private static final long serialVersionUID = 1;

    public WrongLockException(String message) {
        super(message);
    }
}
