package pawl;

/** A guard refused a write, because the token is missing, out of range or too far ahead. */
public class BadTokenException extends GuardException {
    private static final long serialVersionUID = 1;

    public BadTokenException(String message) {
        super(message);
    }
}
