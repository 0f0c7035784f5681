package pawl;

/** A guard refused a write, because a later holder has used the resource. */
public class StaleTokenException extends GuardException {
    private static final long serialVersionUID = 1;

    public StaleTokenException(String message) {
        super(message);
    }
}
